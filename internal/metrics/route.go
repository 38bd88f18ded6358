package metrics

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Route holds the metrics of one rule. Report each request by calling exactly one of Executed,
// Replayed, PassedThrough, Rejected, Released, or Failed; the other methods record additional
// detail. Series are resolved in advance to avoid label lookups on each request.
//
// Obtain a Route from Metrics.Route. A Route is safe for concurrent use.
type Route struct {
	executed      outcome
	replayed      outcome
	rejected      outcome
	released      outcome
	failed        outcome
	passedThrough prometheus.Counter

	replays     prometheus.Counter
	lostLeases  prometheus.Counter
	clientsGone prometheus.Counter
	inFlight    prometheus.Gauge
	waiting     prometheus.Gauge
	unrecorded  prometheus.Gauge
	upstream    prometheus.Observer

	resends, missingOperationIDs prometheus.Counter

	conflicts, rejects, causes, auths, waits, bypasses labelSet[prometheus.Counter]
	would                                              func() labelSet[prometheus.Counter]
	reconciliations, lookupChecks, unusableReferences  labelSet[prometheus.Counter]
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
		passedThrough: f.requests.WithLabelValues(name, outcomePassedThrough),

		replays: f.replays.WithLabelValues(name), lostLeases: f.lostLeases.WithLabelValues(name), clientsGone: f.clientsGone.WithLabelValues(name),
		unrecorded: f.unrecorded.WithLabelValues(name),
		resends:    f.resends.WithLabelValues(name), missingOperationIDs: f.missingOperationIDs.WithLabelValues(name),
		inFlight: f.inFlight.WithLabelValues(name), waiting: f.waiting.WithLabelValues(name), upstream: f.upstream.WithLabelValues(name),

		conflicts: counters(f.conflicts, route, conflicts),
		rejects:   counters(f.rejects, route, rejects),
		causes:    counters(f.unknownOutcomes, route, Causes()),
		auths:     counters(f.replayAuths, route, []string{ReplayAllowed, ReplayDenied, ReplayUnavailable}),
		waits:     counters(f.waits, route, []string{WaitReplayed, WaitTookOver, WaitRejected, WaitTimedOut, WaitClientGone, WaitDrained, WaitQueueFull}),
		bypasses:  counters(f.bypasses, route, []string{BypassInexact, BypassUnreadable}),
		would:     sync.OnceValue(func() labelSet[prometheus.Counter] { return counters(f.would, route, observedOutcomes()) }),

		reconciliations:    counters(f.reconciliations, route, []string{LookupFound, LookupAbsent, LookupNotDone, LookupInconclusive}),
		lookupChecks:       counters(f.lookupChecks, route, []string{LookupFound, LookupAbsent, LookupNotDone, LookupInconclusive, LookupFailing}),
		unusableReferences: counters(f.unusableReferences, route, []string{ReferenceMissing, ReferenceInexact}),
	}
}

// RequestStarted increments the in-flight gauge. It must be paired with RequestFinished.
func (r *Route) RequestStarted() { r.inFlight.Inc() }

// RequestFinished decrements the in-flight gauge.
func (r *Route) RequestFinished() { r.inFlight.Dec() }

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

// PassedThrough counts a request that was forwarded unguarded.
func (r *Route) PassedThrough() { r.passedThrough.Inc() }

// Reasons why a request bypassed its route.
const (
	BypassInexact    = "inexact_match"
	BypassUnreadable = "unreadable_body"
)

// Bypassed counts a request that was forwarded unguarded for the reason BypassInexact or BypassUnreadable.
func (r *Route) Bypassed(reason string) { r.bypasses.get(reason).Inc() }

// Rejected counts a request that the proxy rejected without forwarding it. The reason is the error
// code of the response; see Reasons.
func (r *Route) Rejected(reason string, overhead time.Duration) {
	r.rejected.observe(overhead)
	if conflict, ok := r.conflicts.known[reason]; ok {
		conflict.Inc()
		return
	}
	r.rejects.get(reason).Inc()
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

// UnknownOutcome counts a guarded request that may have been executed but has no recorded response.
// The cause must be one of the values returned by Causes.
func (r *Route) UnknownOutcome(cause string) { r.causes.get(cause).Inc() }

// LostLease counts a request whose claim was lost before it could be renewed or completed.
func (r *Route) LostLease() { r.lostLeases.Inc() }

// Unrecorded adds delta to the number of finished requests whose outcomes are still waiting to be
// written to the store.
func (r *Route) Unrecorded(delta int) { r.unrecorded.Add(float64(delta)) }

// ReplayAuth counts a replay authorization check. The result must be ReplayAllowed, ReplayDenied,
// or ReplayUnavailable.
func (r *Route) ReplayAuth(result string) { r.auths.get(result).Inc() }

// WaitStarted increments the gauge of requests waiting for another request with the same key. It
// must be paired with WaitFinished.
func (r *Route) WaitStarted() { r.waiting.Inc() }

// WaitFinished decrements the gauge of waiting requests.
func (r *Route) WaitFinished() { r.waiting.Dec() }

// Waited counts a finished wait. The result must be one of the Wait constants, such as
// WaitReplayed.
func (r *Route) Waited(result string) { r.waits.get(result).Inc() }

// ClientGone counts a client that disconnected before its response was delivered.
func (r *Route) ClientGone() { r.clientsGone.Inc() }

// EnableObserveMode creates the idemproxy_would_total series for a rule in observe mode.
func (r *Route) EnableObserveMode() { r.would() }

// Observed counts a request in observe mode, labeled with the outcome or rejection reason that the
// request would have had in enforce mode.
func (r *Route) Observed(outcome string) { r.would().get(outcome).Inc() }

// Reconciled counts a retry's lookup. The result must be one of the Lookup constants.
func (r *Route) Reconciled(result string) { r.reconciliations.get(result).Inc() }

// LookupChecked counts a background check of the route's lookup.
func (r *Route) LookupChecked(result string) { r.lookupChecks.get(result).Inc() }

// UnusableReference counts a forwarded request whose reference is ReferenceMissing or ReferenceInexact.
func (r *Route) UnusableReference(reason string) { r.unusableReferences.get(reason).Inc() }

// Resent counts a retry of an unknown outcome that was forwarded under the same operation ID.
func (r *Route) Resent() { r.resends.Inc() }

// OperationIDMissing counts a success that did not repeat its operation ID, on a route that resends.
func (r *Route) OperationIDMissing() { r.missingOperationIDs.Inc() }
