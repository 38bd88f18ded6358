package proxy

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"os"
	"strings"
	"syscall"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/problem"
	"idemproxy/internal/router"
	"idemproxy/internal/upstream"
)

// A verdict says how the result of a forwarded request ends its claim. Enforce mode and observe mode
// reach their verdicts in the same way.
type verdict struct {
	action    action
	status    int      // effective status of the response; 0 if there is none
	cause     string   // metrics.Cause* constant, for markUnknown
	succeeded bool     // see isSuccess
	redirect  *url.URL // Location of a 307 or 308
}

type action int

const (
	record      action = iota // the request was executed
	release                   // this attempt was not processed
	markUnknown               // the request may have been executed
)

// classify returns the verdict on a response. body is nil unless all of it has been read, because
// release_if applies only to complete responses.
func (x *exchange) classify(res *http.Response, body []byte) verdict {
	rule := x.route.rule
	v := verdict{status: problem.EffectiveStatus(res.StatusCode, res.Header), redirect: redirectLocation(x.r, res)}
	v.succeeded = isSuccess(res)
	switch {
	case x.committed.Load() && !rule.IsUnknownOutcome(v.status): // record a committed result, even if the rule would release it
	case rule.Releases(v.status),
		changesOnlyOrigin(x.r, res, v.redirect),
		rule.ReleasesRedirect(x.r.URL, res.StatusCode, res.Header.Get("Location")),
		body != nil && rule.ReleasesResponse(policy.Header(res.Header), policy.Header(res.Trailer), body):
		v.action = release
	case rule.IsUnknownOutcome(v.status):
		v.action, v.cause = markUnknown, metrics.CauseGateway
	case !v.succeeded && v.redirect == nil && x.expectsOperationID():
		v.action = release // the upstream has committed nothing, or it would have repeated the ID
	}
	return v
}

// isSuccess reports whether res has a 2xx status and, if it has a gRPC status, whether that is OK.
func isSuccess(res *http.Response) bool {
	return res.StatusCode/100 == 2 && cmp.Or(res.Header.Get("Grpc-Status"), res.Trailer.Get("Grpc-Status"), "0") == "0"
}

// unknownOutcome returns the verdict on a request that got no complete response.
func unknownOutcome(cause string) verdict { return verdict{action: markUnknown, cause: cause} }

// classifyFailure returns the verdict on a request that failed with err, and the rejection for its client.
func (p *Proxy) classifyFailure(err error) (verdict, *policy.Rejection) {
	v, r := verdict{action: release}, &policy.Rejection{Err: upstream.RedactError(err)}
	switch {
	case errors.Is(err, errLeaseExpired):
		r.Reason, r.RetryAfter = policy.ReasonStoreUnavailable, time.Second
		r.Detail = "The proxy could not keep the idempotency key reserved. The request was not forwarded. Retry with the same key."
	case errors.Is(err, upstream.ErrNotSent):
		r.Reason = policy.ReasonUpstreamUnreachable
		r.Detail = "The upstream service is unreachable. The request was not sent. Retry with the same key."
		p.health.UpstreamUnreachable(err)
	case errors.Is(err, errResponseTimeout), errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		v, r.Reason = unknownOutcome(metrics.CauseTimeout), policy.ReasonUpstreamTimeout
		r.Detail = "The upstream service did not respond in time. It may have executed the request."
	default:
		v, r.Reason = unknownOutcome(metrics.CauseConnection), policy.ReasonUpstreamFailed
		r.Detail = "The upstream service did not send a complete response. It may have executed the request."
		if errors.Is(r.Err, syscall.ECONNRESET) {
			v.cause = metrics.CauseReset
		}
	}
	return v, r
}

// result returns the verdict's summary for logs and metrics.
func (v verdict) result() result {
	switch {
	case v.action == record:
		return executed
	case v.action == release && v.status != 0:
		return released
	default:
		return failed
	}
}

// storeWrite returns the function that ends claim according to v. response and steps are the arguments
// of Claim.Complete. The function may be retried for a long time, so it does not refer to the request.
func (v verdict) storeWrite(claim *dedup.Claim, response *dedup.Record, steps ...func(context.Context) error) func(context.Context) error {
	switch {
	case v.action == markUnknown:
		cause := v.cause
		return func(ctx context.Context) error { return claim.MarkUnknown(ctx, cause) }
	case v.action == release && v.status == http.StatusUnauthorized:
		return claim.ReleaseUnauthenticated
	case v.action == release:
		return claim.Release
	}
	if v.redirect != nil {
		claim.SetRedirect(v.redirect.RequestURI())
	}
	return func(ctx context.Context) error { return claim.Complete(ctx, response, steps...) }
}

// redirectLocation returns the Location of a 307 or 308 response, with the path resolved against r.
// The scheme and host are set only if the Location includes them. For any other response,
// redirectLocation returns nil.
func redirectLocation(r *http.Request, res *http.Response) *url.URL {
	if !dedup.PreservesRequest(res.StatusCode) || res.Header.Get("Location") == "" {
		return nil
	}
	base := url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	location, err := base.Parse(res.Header.Get("Location"))
	if err != nil {
		return nil
	}
	return location
}

// changesOnlyOrigin reports whether location, which may be nil, is the target of r on another
// scheme or host. Servers redirect there to enforce HTTPS or a canonical name. Recording
// such a redirect would replay it in a loop, because keys do not depend on the origin.
func changesOnlyOrigin(r *http.Request, res *http.Response, location *url.URL) bool {
	if r.Method == http.MethodGet && res.StatusCode == http.StatusMovedPermanently { // for a GET, the same as a 308
		location, _ = url.Parse(res.Header.Get("Location"))
	}
	if location == nil || location.Host == "" || !dedup.SameTarget(router.Target(r), location.RequestURI()) {
		return false
	}
	// The forwarding headers of the upstream request identify the origin that the client used.
	forwarded := func(name string) string {
		first, _, _ := strings.Cut(res.Request.Header.Get(name), ",")
		return strings.TrimSpace(first)
	}
	scheme := forwarded("X-Forwarded-Proto")
	to := origin(cmp.Or(location.Scheme, scheme), location.Host)
	return to != origin(scheme, forwarded("X-Forwarded-Host")) && to != origin(scheme, r.Host)
}

// origin serializes an origin (RFC 6454, section 6.2).
func origin(scheme, host string) string {
	defaultPort := ":80"
	if strings.EqualFold(scheme, "https") {
		defaultPort = ":443"
	}
	return strings.ToLower(scheme + "://" + strings.TrimSuffix(host, defaultPort))
}
