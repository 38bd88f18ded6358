package proxy

import (
	"errors"
	"maps"
	"net/http"

	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/verdict"
	"idemproxy/internal/server/outage"
)

// If a route can recover an unknown outcome, the proxy makes the first retry itself while the client waits. The
// client does not know of that retry, so it would take any error for the answer to its own request, and a 401 or a
// 503 for proof that nothing was executed. It therefore gets either the operation's result or the first error.

// A withheldError is the error of a first attempt, which the client does not get during the proxy's own retry.
type withheldError struct {
	respond func() // sends the error
	body    []byte // of the request
}

// isOwnRetry reports whether the request is in the proxy's own retry, which must send no error to the client.
func (x *exchange) isOwnRetry() bool { return x.withheld != nil }

// errWithheld reports a response that is not delivered, or not yet, because of the proxy's own retry.
var errWithheld = errors.New("the response is withheld from the client")

// mayRetry reports whether the proxy retries the request if it ends with the current verdict. It does so only once
// for each key, because the request may be what crashes the upstream. A timeout, a 500, a 503, and a 504 suggest
// that the upstream is running but struggling, so they are left to the client.
func (e *execution) mayRetry() bool {
	v := e.verdict
	broken := v.Cause == metrics.CauseConnection || v.Cause == metrics.CauseReset
	crashed := broken || v.Status == http.StatusBadGateway
	repeatable := crashed && !e.claim.Resends() && !e.bodyFreed
	return v.Action == verdict.MarkUnknown && repeatable && e.attempt.Recoverable()
}

// withhold keeps the upstream's buffered error response for the case that the retry fails.
func (e *execution) withhold(res *http.Response, body []byte) error {
	w, status, header := e.w, res.StatusCode, res.Header
	delete(header, "Trailer")
	e.withheld = &withheldError{body: e.body.Bytes(), respond: func() {
		maps.Copy(w.Header(), header)
		w.WriteHeader(status)
		_, _ = w.Write(body) // fails only if the client has disconnected
	}}
	return errWithheld
}

// perform executes a claimed request, and retries it if execute has withheld its failure.
func (x *exchange) perform(claim *dedup.Claim) {
	x.execute(claim, x.admission.TakeBody())
	if x.withheld == nil {
		return
	}
	first := x.outcome
	x.outcome, x.proof = outcome{id: first.id, result: failed}, nil // a proof would say that nothing was forwarded
	waiter := outage.Retry
	if x.route.rule.MatchesOnlyRoot() {
		waiter = outage.RootRetry
	}
	if x.admission.AwaitRetry(waiter) {
		x.retry()
	}
	x.outcome.mergeFirstAttempt(first, x.w.status != 0)
	if x.w.status == 0 {
		x.withheld.respond()
	}
}

// retry resends the request, or replays the response that a lookup or another retry has found. Unlike a
// client's retry, it never claims a free key and never fails open: if the store has lost the unknown outcome,
// nothing shows that executing the request again is safe.
func (x *exchange) retry() {
	body := x.withheld.body
	x.withheld.body = nil
	if x.outcome.err = x.beginAttempt(); x.outcome.err != nil {
		return
	}
	d, _ := x.peek()
	if d.RevealsResponse() && !x.authorizeReplay(d) {
		return
	}
	if d.Unresolved != nil {
		d = x.recoverUnknown(d)
	}
	switch {
	case d.Claim != nil:
		x.execute(d.Claim, body)
	case d.Replay != nil:
		x.replay(d)
	default:
		x.outcome.err = d.Err()
	}
}

// mergeFirstAttempt turns o, the outcome of the proxy's own retry, into that of the whole request. responded
// reports whether the retry has answered the client.
func (o *outcome) mergeFirstAttempt(first outcome, responded bool) {
	o.upload, o.wait, o.forwarded = first.upload, first.wait, first.forwarded
	o.upstream += first.upstream
	o.leaseLost = o.leaseLost || first.leaseLost
	switch {
	case !responded:
		o.result, o.reason, o.unknown, o.err = failed, first.reason, first.unknown, errors.Join(first.err, o.err)
	case o.result != failed:
		o.result, o.recovered = executed, first.unknown
	}
}
