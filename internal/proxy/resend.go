package proxy

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httputil"
	"strings"

	"idemproxy/internal/dedup/policy"
)

// rewrite prepares the outbound request on an enforcing route. Every hop of a redirect chain carries
// the operation ID of the original request.
func (x *exchange) rewrite(pr *httputil.ProxyRequest) {
	x.route.forwarder.Rewrite(pr)
	if op := &x.operation; op.ID != "" && !op.FromFingerprint {
		pr.Out.Header[policy.OperationHeader] = []string{string(op.ID)}
	}
}

// noteOperationID sets x.committed if the route resends and h, a response's header or trailer, repeats the ID.
func (x *exchange) noteOperationID(h http.Header) {
	if id := x.operation.ID; x.route.resender != nil && id != "" && h.Get(policy.OperationHeader) == string(id) {
		x.committed.Store(true)
	}
}

// loadEvidence adds the route's evidence to the operation, so that its claim stores it. Evidence concerns only
// the route's own handler, so a request that may reach another is treated as under on_unknown_outcome: hold.
func (x *exchange) loadEvidence() (err error) {
	// The described method differs if the request overrides its own.
	if x.exact = x.exact && x.operation.Request.Method == x.r.Method; x.exact {
		x.operation.Evidence, err = x.route.resender.Evidence()
	}
	return err
}

// expectsOperationID reports whether the upstream is known to repeat the operation ID with every committed result.
func (x *exchange) expectsOperationID() bool {
	return x.outcome.resent || x.exact && x.route.resender.IsCurrent(x.operation.Evidence)
}

// promisesSuccess reports whether the status and header of res alone show that the request has succeeded.
// A gRPC status, and with it the operation ID, may still follow in the trailers.
func promisesSuccess(res *http.Response) bool {
	return isSuccess(res) && !strings.HasPrefix(res.Header.Get("Content-Type"), "application/grpc")
}

// updateEvidence tells the route's Resender what the response shows about the upstream.
func (e *execution) updateEvidence() {
	switch v, committed := e.verdict, e.committed.Load(); {
	case committed && !e.exact:
		e.route.resender.WarnOfLenientMatch()
	case committed:
		e.route.resender.Confirm()
	case !e.exact:
	case v.action == record && v.succeeded, v.action == markUnknown && e.promisedSuccess: // the body may have been cut off
		e.route.resender.Withdraw()
	}
}

// isInconclusive reports whether v says that this attempt was not processed, while another attempt may have
// been. The client would take such a response for the operation's result, so it must not receive it. The
// exceptions are the responses that it needs in order to retry: a 401 and a redirect.
func (e *execution) isInconclusive(v verdict) bool {
	hasOtherAttempt := e.claim.Resends() || e.operation.Evidence != 0 && e.claim.Lost()
	return hasOtherAttempt && v.action == release && v.status != http.StatusUnauthorized && v.redirect == nil
}

// errInconclusive reports a response that the client must not receive; see isInconclusive.
var errInconclusive = errors.New("the response does not repeat the operation ID")

// checkConclusive returns errInconclusive if the response is inconclusive. handleError then sends outcome_unknown.
func (e *execution) checkConclusive() error {
	if e.isInconclusive(e.verdict) {
		return fmt.Errorf("upstream status %d: %w", e.verdict.status, errInconclusive)
	}
	return nil
}
