package proxy

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"syscall"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/upstream"
)

// upstreamFailure is the refusal of a request without a complete response of the upstream.
func (p *Proxy) upstreamFailure(ctx context.Context, err error) *policy.Rejection {
	r := &policy.Rejection{Err: upstream.RedactError(err)}
	dial, isOp := errors.AsType[*net.OpError](err)
	switch {
	case errors.Is(err, upstream.ErrNotSent) || isOp && dial.Op == "dial":
		r.Reason = policy.ReasonUpstreamUnreachable
		r.Detail = "The service behind this proxy can't be reached; the request was not sent. Retry with the same key."
		note(&p.unreached, "the service can't be reached: "+cmp.Or(unreached(err), "the proxy's log says why"))
	case errors.Is(context.Cause(ctx), errResponseTimeout), errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		r.Reason = policy.ReasonUpstreamTimeout
		r.Detail = "The service behind this proxy did not respond in time; it may have executed the request."
	default:
		r.Reason = policy.ReasonUpstreamFailed
		r.Detail = "The service behind this proxy gave no complete response; it may have executed the request."
	}
	return r
}

// unknownCause is the cause of an unknown outcome that led to this refusal.
func unknownCause(r *policy.Rejection) string {
	switch {
	case r.Reason == policy.ReasonUpstreamTimeout:
		return metrics.CauseTimeout
	case errors.Is(r.Err, syscall.ECONNRESET):
		return metrics.CauseReset
	default:
		return metrics.CauseConnection
	}
}
