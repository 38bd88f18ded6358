package proxy

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/livefile"
	"idemproxy/internal/proxy/problem"
	"idemproxy/internal/proxy/router"
	"idemproxy/internal/proxy/upstream"
)

// A forwarder holds the state that all requests to the upstream share.
type forwarder struct {
	upstream     *upstream.Upstream
	preserveHost bool
	trusted      trustedProxies
	buffers      *buffers
	silent       *log.Logger // discards ReverseProxy's messages; the proxy reports errors itself
}

func newForwarder(cfg upstream.Config, trustedProxies []string, reloadFailed livefile.Reporter) (*forwarder, error) {
	up, err := upstream.New(cfg, reloadFailed)
	if err != nil {
		return nil, err
	}
	trusted, err := newTrustedProxies(trustedProxies)
	return &forwarder{up, cfg.PreserveHost, trusted, newBuffers(), log.New(io.Discard, "", 0)}, err
}

// unmatched holds the state for serving requests that match no route.
type unmatched struct {
	proxy    *httputil.ReverseProxy
	problems *problem.Writer
	metrics  *metrics.Route
	log      *zap.Logger // sampled to one line a minute
}

func (p *Proxy) newUnmatched() unmatched {
	rp := p.forwarder.reverseProxy(p.forwarder.upstream.Unguarded)
	rp.ErrorHandler = p.forwardFailed
	sampled := zap.New(zapcore.NewSamplerWithOptions(p.options.Log.Core(), time.Minute, 1, 0))
	return unmatched{rp, problem.NewWriter(nil), p.options.Metrics.Route(""), sampled}
}

// reverseProxy returns what all forwarding has in common.
func (f *forwarder) reverseProxy(transport http.RoundTripper) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{Rewrite: f.rewrite, Transport: transport, BufferPool: f.buffers, ErrorLog: f.silent}
}

// serveReverseProxy serves a request. It reports whether the client must see that the response is
// not whole, which ReverseProxy says by a panic.
func serveReverseProxy(rp *httputil.ReverseProxy, w http.ResponseWriter, r *http.Request) (aborted bool) {
	defer func() {
		switch value := recover(); value {
		case nil:
		case http.ErrAbortHandler:
			aborted = true
		default:
			panic(value)
		}
	}()
	rp.ServeHTTP(w, r)
	return false
}

// forward passes a request through that none of the routes matches.
func (p *Proxy) forward(w *responseWriter, r *http.Request, hasKey bool) {
	p.unmatched.metrics.PassedThrough()
	if hasKey {
		p.options.Metrics.UnmatchedKey()
		p.unmatched.log.Warn("requests with a key match no route, and nothing guards them; idemproxy_unmatched_keys_total counts them, and `idemproxy explain METHOD PATH` says which routes are near")
	}
	enableFullDuplex(w, r)
	p.unmatched.proxy.ServeHTTP(w, r)
}

// enableFullDuplex lets a response begin before the request's body is sent: otherwise net/http takes
// the rest of that from under the transport's hands.
func enableFullDuplex(w *responseWriter, r *http.Request) {
	if r.ContentLength != 0 && r.ProtoMajor == 1 {
		w.fullDuplex = true
		_ = http.NewResponseController(w).EnableFullDuplex() // fails only for a ResponseWriter that is not net/http's
	}
}

// forwardFailed refuses a request that no rule matches, and that got no response of the upstream.
func (p *Proxy) forwardFailed(w http.ResponseWriter, r *http.Request, err error) {
	p.unmatched.problems.Write(w, r, p.unguardedFailure(r, err))
}

// unguardedFailure is the refusal of a request that passed through without a response.
func (p *Proxy) unguardedFailure(r *http.Request, err error) *policy.Rejection {
	if r.Context().Err() != nil { // the client is gone, and with it the request
		panic(http.ErrAbortHandler)
	}
	rejection := p.upstreamFailure(context.Background(), err)
	p.options.Log.Warn("upstream failed", zap.Error(rejection.Err))
	return rejection
}

// passThrough forwards a request unguarded, though a rule matches it. In a pause it waits as enterLater does.
func (p *Proxy) passThrough(x exchange, o outcome, memory *limits.Reservation) outcome {
	if !p.enterLater(x.w, x.r, memory) {
		if x.r.Context().Err() == nil {
			return x.refuse(o, overloaded())
		}
		return outcome{result: abandoned}
	}
	o.result = passedThrough
	span := x.span.Upstream()
	rp := p.forwarder.reverseProxy(p.forwarder.upstream.Unguarded)
	if o.id != "" {
		rp.Transport, rp.FlushInterval = p.forwarder.upstream.Guarded, -1 // it has a key, and is sent once
	}
	rp.Rewrite = func(pr *httputil.ProxyRequest) {
		p.forwarder.rewrite(pr)
		x.route.rewriteHeader(pr)
		span.Inject(pr.Out.Header)
	}
	rp.ModifyResponse = func(res *http.Response) error {
		removeOurHeaders(x.route.rule, res)
		return nil
	}
	rp.ErrorHandler = func(_ http.ResponseWriter, r *http.Request, err error) {
		rejection := p.unguardedFailure(r, err)
		o.reason = rejection.Reason
		x.route.problems.Write(x.w, x.r, rejection)
	}
	enableFullDuplex(x.w, x.r)
	o.aborted = serveReverseProxy(rp, x.w, x.r)
	span.EndUpstream(x.w.status, x.w.status == 0)
	return o
}

// rewrite makes the request that the upstream sees of the one that came. ReverseProxy has
// taken the hop-by-hop headers already, also those that Connection names.
func (f *forwarder) rewrite(pr *httputil.ProxyRequest) {
	out, base := pr.Out, f.upstream.URL
	out.URL.Scheme, out.URL.Host = base.Scheme, base.Host
	delete(out.Header, "Content-Length") // written from the real length; a map of more than eight fields takes far more memory
	keepTarget(pr)
	if f.preserveHost {
		out.Host = pr.In.Host
	} else {
		out.Host = base.Host
	}
	f.trusted.setForwarded(pr)
	out.Trailer = pr.In.Trailer // its values come after the body
}

// keepTarget forwards the request target byte for byte. ReverseProxy has dropped from the
// query what Go can't parse, and net/url would re-encode some paths.
func keepTarget(pr *httputil.ProxyRequest) {
	u := pr.Out.URL
	u.RawQuery, u.ForceQuery = pr.In.URL.RawQuery, pr.In.URL.ForceQuery
	if t := router.Target(pr.In); t != u.RequestURI() && !strings.HasPrefix(t, "//") {
		u.Opaque, u.RawQuery, u.ForceQuery = t, "", false
	}
}

// rewriteHeader gives the upstream the headers that the rule relies on, also when the client named
// them in Connection, which would hide them. The key is not among them if the rule keeps it back.
func (rt *route) rewriteHeader(pr *httputil.ProxyRequest) {
	if len(pr.In.Header["Connection"]) > 0 {
		for name := range rt.headers.names {
			name = http.CanonicalHeaderKey(name)
			if values := pr.In.Header[name]; len(values) > 0 {
				pr.Out.Header[name] = values
			}
		}
	}
	if !rt.rule.ForwardKey {
		for _, name := range rt.rule.HeaderName {
			pr.Out.Header.Del(name)
		}
	}
}

// buffers lends the 32 KiB by which ReverseProxy copies a body.
type buffers struct{ pool sync.Pool }

func newBuffers() *buffers {
	return &buffers{sync.Pool{New: func() any { return new([32 << 10]byte) }}}
}

// Get implements httputil.BufferPool.
func (b *buffers) Get() []byte { return b.pool.Get().(*[32 << 10]byte)[:] }

// Put implements httputil.BufferPool.
func (b *buffers) Put(buf []byte) { b.pool.Put((*[32 << 10]byte)(buf)) }

// upstreamFailure is the refusal of a request without a complete response of the upstream.
func (p *Proxy) upstreamFailure(ctx context.Context, err error) *policy.Rejection {
	r := &policy.Rejection{Err: upstream.RedactError(err)}
	dial, isOp := errors.AsType[*net.OpError](err)
	switch {
	case errors.Is(err, upstream.ErrNotSent) || isOp && dial.Op == "dial":
		r.Reason = policy.ReasonUpstreamUnreachable
		r.Detail = "The service behind this proxy can't be reached; the request was not sent. Retry with the same key."
		p.health.UpstreamUnreachable(err)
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
