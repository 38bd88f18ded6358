package metrics

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Route counts the requests of one rule. Each request is reported by exactly one of
// Executed, Replayed, PassedThrough, Rejected, Released and Failed; the other methods
// add to that. All children are resolved when the Route is made, so that a request
// needs no label lookup. Make one with Metrics.Route.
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
	stuckKeys   prometheus.Counter
	inFlight    prometheus.Gauge
	waiting     prometheus.Gauge
	unrecorded  prometheus.Gauge
	upstream    prometheus.Observer

	conflicts, rejects, causes, auths, waits, asks closed[prometheus.Counter]
	would                                          func() closed[prometheus.Counter]
}

// outcome has the metrics of one outcome of a guarded request.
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
	outcomeOf := func(word string) outcome {
		return outcome{f.requests.WithLabelValues(name, word), f.overhead.WithLabelValues(name, word)}
	}
	conflicts, rejects := Reasons()
	return &Route{
		executed: outcomeOf(outcomeExecuted), replayed: outcomeOf(outcomeReplayed), rejected: outcomeOf(outcomeRejected),
		released: outcomeOf(outcomeReleased), failed: outcomeOf(outcomeFailed),
		passedThrough: f.requests.WithLabelValues(name, outcomePassedThrough),

		replays: f.replays.WithLabelValues(name), lostLeases: f.lostLeases.WithLabelValues(name), clientsGone: f.clientsGone.WithLabelValues(name),
		stuckKeys: f.stuckKeys.WithLabelValues(name), unrecorded: f.unrecorded.WithLabelValues(name),
		inFlight: f.inFlight.WithLabelValues(name), waiting: f.waiting.WithLabelValues(name), upstream: f.upstream.WithLabelValues(name),

		conflicts: counters(f.conflicts, route, conflicts),
		rejects:   counters(f.rejects, route, rejects),
		causes:    counters(f.unknownOutcomes, route, Causes()),
		auths:     counters(f.replayAuths, route, []string{ReplayAllowed, ReplayDenied, ReplayUnavailable}),
		waits:     counters(f.waits, route, []string{WaitReplayed, WaitTookOver, WaitRejected, WaitTimedOut, WaitClientGone, WaitDrained, WaitQueueFull}),
		asks:      counters(f.asks, route, []string{"free", "in-progress", "unknown", "completed", StateRejected}),
		would:     sync.OnceValue(func() closed[prometheus.Counter] { return counters(f.would, route, forecasts()) }),
	}
}

// StatusQuery counts a question of a client what is known of a key, by the state that it was
// told, or StateRejected.
func (r *Route) StatusQuery(state string) { r.asks.get(state).Inc() }

// RequestStarted counts a request in that is being served; Ended must follow.
func (r *Route) RequestStarted() { r.inFlight.Inc() }

// RequestFinished counts a request out that Began counted in.
func (r *Route) RequestFinished() { r.inFlight.Dec() }

// Executed counts a guarded request that the upstream responded to in upstream, and whose
// response was kept; overhead is the time it spent in the proxy besides.
func (r *Route) Executed(overhead, upstream time.Duration) {
	r.executed.observe(overhead)
	r.upstream.Observe(upstream.Seconds())
}

// Replayed counts a guarded request that got a record, in overhead.
func (r *Route) Replayed(overhead time.Duration) {
	r.replayed.observe(overhead)
	r.replays.Inc()
}

// PassedThrough counts a request that was forwarded unguarded.
func (r *Route) PassedThrough() { r.passedThrough.Inc() }

// Rejected counts a request that the proxy refused without reaching the upstream, in
// overhead. The reason is the code of the response (contract §4); see Reasons.
func (r *Route) Rejected(reason string, overhead time.Duration) {
	r.rejected.observe(overhead)
	if conflict, ok := r.conflicts.known[reason]; ok {
		conflict.Inc()
		return
	}
	r.rejects.get(reason).Inc()
}

// Released counts a guarded request that the upstream responded to in upstream with a
// status of release_statuses, so that its key is free again.
func (r *Route) Released(overhead, upstream time.Duration) {
	r.released.observe(overhead)
	r.upstream.Observe(upstream.Seconds())
}

// Failed counts a guarded request that got no response from the upstream, because it
// could not be reached, or failed, or took too long; or only one of unknown_statuses.
func (r *Route) Failed(overhead time.Duration) { r.failed.observe(overhead) }

// policy.UnknownOutcome counts a guarded request that may have been executed, while nobody
// will see a record of it; the cause is one of the constants of this package.
func (r *Route) UnknownOutcome(cause string) { r.causes.get(cause).Inc() }

// LostLease counts an execution whose claim was no longer its own when it renewed or
// completed it.
func (r *Route) LostLease() { r.lostLeases.Inc() }

// StuckKey counts a key that may be refused until its TTL ends although nothing was executed.
func (r *Route) StuckKey() { r.stuckKeys.Inc() }

// Unrecorded adds to the ends of requests that the store has not taken yet.
func (r *Route) Unrecorded(delta int) { r.unrecorded.Add(float64(delta)) }

// policy.ReplayAuth counts a question whether a client may have a replay; the result is one of
// the constants of this package.
func (r *Route) ReplayAuth(result string) { r.auths.get(result).Inc() }

// WaitStarted counts a request in that waits for the response of another with the same key;
// WaitFinished must follow.
func (r *Route) WaitStarted() { r.waiting.Inc() }

// WaitFinished counts a request out that WaitStarted counted in.
func (r *Route) WaitFinished() { r.waiting.Dec() }

// Waited counts a wait for another request's response by its result, one of the constants of
// this package.
func (r *Route) Waited(result string) { r.waits.get(result).Inc() }

// ClientGone counts a client that hung up before its response was delivered.
func (r *Route) ClientGone() { r.clientsGone.Inc() }

// EnableObserveMode makes the series of Would, for a rule in mode observe.
func (r *Route) EnableObserveMode() { r.would() }

// Observed counts what enforce would have done with a request of a rule in mode observe: an outcome,
// or the reason of a rejection.
func (r *Route) Observed(outcome string) { r.would().get(outcome).Inc() }
