package proxy

import (
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/store/driver"
)

// An outcome is how a request ended that a rule matches.
type outcome struct {
	result     result
	reason     policy.Reason // of a request that was refused, or got no response of the upstream
	id         driver.ID
	err        error  // for the log
	unknown    string // why nobody knows whether it was executed: a cause of metrics
	takenOver  bool   // from an unknown outcome
	leaseLost  bool
	stuck      bool          // see dedup.Decision
	forwarded  time.Time     // when the execution began; zero if there was none
	overhead   time.Duration // latency added by the proxy and its store
	upstream   time.Duration // that the upstream took
	waited     time.Duration // for another request with the same key, or the end of a pause
	wait       string        // how that ended: a result of metrics; empty if it did not wait
	replayAuth string        // what replay_auth said: a result of metrics; empty if it was not asked
	unguarded  string        // why a request passed that has no key and may have needed one
	would      string        // what enforce would have done; only of a rule that observes
	notKept    string        // why the response was not stored, though the request was executed
	clientGone bool          // the client left before its response was delivered
	aborted    bool          // the client must see that its response is not whole
}

// A result is the outcome in a word, for logs, spans and metrics.
type result string

const (
	executed      result = "executed"
	replayed      result = "replayed"
	passedThrough result = "passed_through"
	rejected      result = "rejected"
	released      result = "released" // the response said "not processed"
	failed        result = "failed"
	abandoned     result = "abandoned" // the client left before anything was claimed
)

// report logs and counts a request, and ends its span. Nothing else does.
func (p *Proxy) report(x exchange, o outcome, took time.Duration) {
	o.count(x.route.metrics, o.overhead)
	if o.reason == policy.ReasonOverloaded {
		p.health.Overloaded()
	}
	p.log(x, o, took)
	x.span.Finish(x.w.status, string(o.result), string(o.reason), string(o.id), o.unknown)
}

// overhead returns how long the proxy and its store delayed the start of the response. From then on, the
// client and the upstream set the pace.
func overhead(w *responseWriter, o *outcome, began time.Time) time.Duration {
	responded := w.responded
	if responded.IsZero() {
		responded = time.Now()
	}
	upstream := min(o.upstream, responded.Sub(o.forwarded)) // a stream continues after its header
	return max(0, responded.Sub(began)-w.upload-o.waited-upstream)
}

func (o *outcome) count(m *metrics.Route, overhead time.Duration) {
	m.RequestFinished()
	switch o.result {
	case executed:
		m.Executed(overhead, o.upstream)
	case replayed:
		m.Replayed(overhead)
	case passedThrough:
		m.PassedThrough()
	case released:
		m.Released(overhead, o.upstream)
	case rejected:
		m.Rejected(string(o.reason), overhead)
	case failed, abandoned:
		m.Failed(overhead)
	}
	if o.wait != "" {
		m.Waited(o.wait)
	}
	if o.unknown != "" {
		m.UnknownOutcome(o.unknown)
	}
	if o.takenOver {
		m.UnknownOutcome(metrics.CauseLease)
	}
	if o.replayAuth != "" {
		m.ReplayAuth(o.replayAuth)
	}
	if o.leaseLost {
		m.LostLease()
	}
	if o.stuck {
		m.StuckKey()
	}
	if o.clientGone {
		m.ClientGone()
	}
	if o.would != "" {
		m.Observed(o.would)
	}
}

// log writes the request's one line: what happened, and nothing that the client sent. Failures of
// the store and the upstream are written even when access lines are not asked for.
func (p *Proxy) log(x exchange, o outcome, took time.Duration) {
	ofClient := o.reason == policy.ReasonBadRequest || o.reason == policy.ReasonRequestTimeout || o.reason == policy.ReasonInvalidToken
	trouble := o.err != nil && !ofClient || o.unknown != "" || o.leaseLost || o.takenOver || o.stuck
	level := zap.InfoLevel
	switch {
	case trouble:
		level = zap.WarnLevel
	case !p.table.Load().accessLog:
		return
	}
	line := p.options.Log.Check(level, "request")
	if line == nil {
		return
	}
	fields := make([]zap.Field, 0, 16)
	fields = append(fields, zap.String("route", x.route.rule.Name), zap.String("outcome", string(o.result)),
		zap.Int("status", x.w.status), zap.Duration("took", took))
	text := func(key, value string) {
		if value != "" {
			fields = append(fields, zap.String(key, value))
		}
	}
	text("code", string(o.reason))
	text("unguarded", o.unguarded)
	text("would", o.would)
	text("key_hash", string(o.id))
	text("unknown", o.unknown)
	text("not_kept", o.notKept)
	text("replay_auth", o.replayAuth)
	duration := func(key string, d time.Duration) {
		if d > 0 {
			fields = append(fields, zap.Duration(key, d))
		}
	}
	duration("upstream", o.upstream)
	duration("waited", o.waited)
	flag := func(key string, is bool) {
		if is {
			fields = append(fields, zap.Bool(key, true))
		}
	}
	flag("lease_lost", o.leaseLost)
	flag("taken_over", o.takenOver)
	flag("key_stuck", o.stuck)
	flag("client_gone", o.clientGone)
	if o.err != nil {
		fields = append(fields, zap.Error(o.err))
	}
	line.Write(fields...)
}
