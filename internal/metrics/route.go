package metrics

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Route holds the metrics of one rule. Report each request by calling exactly one of Executed,
// Replayed, PassedThrough.Inc, Rejected, Released, or Failed; the other fields record additional
// detail. Series are resolved in advance to avoid label lookups on each request.
//
// Obtain a Route from Metrics.Route. A Route is safe for concurrent use.
type Route struct {
	PassedThrough, LostLeases, ClientsGone prometheus.Counter
	Resends, MissingOperationIDs           prometheus.Counter
	InFlight, Waiting, Unrecorded          prometheus.Gauge

	UnknownOutcomes               Counters // by one of Causes
	ReplayAuths                   Counters // by a Replay constant
	Waits                         Counters // by a Wait constant
	Bypasses                      Counters // by a Bypass constant
	Reconciliations, LookupChecks Counters // by a Lookup constant
	UnusableReferences            Counters // by a Reference constant

	executed, replayed, rejected, released, failed outcome

	replays            prometheus.Counter
	upstream           prometheus.Observer
	conflicts, rejects Counters
	would              func() Counters
}

// outcome holds the metrics of one outcome of a guarded request.
type outcome struct {
	requests prometheus.Counter
	overhead prometheus.Observer
}

func (o outcome) observe(overhead time.Duration) {
	o.requests.Inc()
	o.overhead.Observe(overhead.Seconds())
}

func newRoute(name string, f families) *Route {
	route := []string{name}
	outcomeOf := func(labelValue string) outcome {
		return outcome{f.requests.WithLabelValues(name, labelValue), f.overhead.WithLabelValues(name, labelValue)}
	}
	conflicts, rejects := Reasons()
	return &Route{
		executed: outcomeOf(outcomeExecuted), replayed: outcomeOf(outcomeReplayed), rejected: outcomeOf(outcomeRejected),
		released: outcomeOf(outcomeReleased), failed: outcomeOf(outcomeFailed),
		PassedThrough: f.requests.WithLabelValues(name, outcomePassedThrough),

		replays: f.replays.WithLabelValues(name), LostLeases: f.lostLeases.WithLabelValues(name), ClientsGone: f.clientsGone.WithLabelValues(name),
		Unrecorded: f.unrecorded.WithLabelValues(name),
		Resends:    f.resends.WithLabelValues(name), MissingOperationIDs: f.missingOperationIDs.WithLabelValues(name),
		InFlight: f.inFlight.WithLabelValues(name), Waiting: f.waiting.WithLabelValues(name), upstream: f.upstream.WithLabelValues(name),

		conflicts:       counters(f.conflicts, route, conflicts),
		rejects:         counters(f.rejects, route, rejects),
		UnknownOutcomes: counters(f.unknownOutcomes, route, Causes()),
		ReplayAuths:     counters(f.replayAuths, route, []string{ReplayAllowed, ReplayDenied, ReplayUnavailable}),
		Waits:           counters(f.waits, route, []string{WaitReplayed, WaitTookOver, WaitRejected, WaitTimedOut, WaitClientGone, WaitDrained, WaitQueueFull}),
		Bypasses:        counters(f.bypasses, route, []string{BypassInexact, BypassUnreadable}),
		would:           sync.OnceValue(func() Counters { return counters(f.would, route, observedOutcomes()) }),

		Reconciliations:    counters(f.reconciliations, route, []string{LookupFound, LookupAbsent, LookupNotDone, LookupInconclusive}),
		LookupChecks:       counters(f.lookupChecks, route, []string{LookupFound, LookupAbsent, LookupNotDone, LookupInconclusive, LookupFailing}),
		UnusableReferences: counters(f.unusableReferences, route, []string{ReferenceMissing, ReferenceInexact}),
	}
}

// Executed counts a guarded request whose response was recorded. It observes both the latency added
// by the proxy (overhead) and the latency of the upstream.
func (r *Route) Executed(overhead, upstream time.Duration) {
	r.executed.observe(overhead)
	r.upstream.Observe(upstream.Seconds())
}

// Replayed counts a guarded request that was served from a record.
func (r *Route) Replayed(overhead time.Duration) {
	r.replayed.observe(overhead)
	r.replays.Inc()
}

// Reasons why a request bypassed its route.
const (
	BypassInexact    = "inexact_match"
	BypassUnreadable = "unreadable_body"
)

// Rejected counts a request that the proxy rejected without forwarding it. The reason is the error
// code of the response; see Reasons.
func (r *Route) Rejected(reason string, overhead time.Duration) {
	r.rejected.observe(overhead)
	if conflict, ok := r.conflicts.known[reason]; ok {
		conflict.Inc()
		return
	}
	r.rejects.Inc(reason)
}

// Released counts a guarded request whose response caused its key to be released, such as a
// response with a status listed in release_statuses.
func (r *Route) Released(overhead, upstream time.Duration) {
	r.released.observe(overhead)
	r.upstream.Observe(upstream.Seconds())
}

// Failed counts a guarded request for which the upstream was unreachable, failed, timed out, or
// returned a status in unknown_statuses.
func (r *Route) Failed(overhead time.Duration) { r.failed.observe(overhead) }

// EnableObserveMode creates the idemproxy_would_total series for a rule in observe mode.
func (r *Route) EnableObserveMode() { r.would() }

// Observed counts a request in observe mode, labeled with the outcome or rejection reason that the
// request would have had in enforce mode.
func (r *Route) Observed(outcome string) { r.would().Inc(outcome) }
