package proxy

import (
	"context"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/limits"
)

// reverseProxy returns what all forwarding has in common.
func (p *Proxy) reverseProxy(transport http.RoundTripper) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{Rewrite: p.rewrite, Transport: transport, BufferPool: p.buffers, ErrorLog: p.silent}
}

// serveReverseProxy serves a request. It reports whether the client must see that the response is
// not whole, which ReverseProxy says by a panic.
func serveReverseProxy(rp *httputil.ReverseProxy, w http.ResponseWriter, r *http.Request) (aborted bool) {
	defer func() {
		switch fault := recover(); fault {
		case nil:
		case http.ErrAbortHandler:
			aborted = true
		default:
			panic(fault)
		}
	}()
	rp.ServeHTTP(w, r)
	return false
}

// forward passes a request through that none of the routes matches.
func (p *Proxy) forward(w *responseWriter, r *http.Request, routes *routes) {
	p.passed.PassedThrough()
	if routes.missKey(r) {
		p.options.Metrics.UnmatchedKey()
		p.unmatched.Warn("requests with a key match no route, and nothing guards them; idemproxy_unmatched_keys_total counts them, and `idemproxy explain METHOD PATH` says which routes are near")
	}
	enableFullDuplex(w, r)
	p.unguarded.ServeHTTP(w, r)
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
	p.refusals.write(w, r, p.unguardedFailure(r, err))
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
	span := x.span.toUpstream()
	rp := p.reverseProxy(p.upstream.Unguarded)
	if o.id != "" {
		rp.Transport, rp.FlushInterval = p.upstream.Guarded, -1 // it has a key, and is sent once
	}
	rp.Rewrite = func(pr *httputil.ProxyRequest) {
		p.rewrite(pr)
		x.route.rewriteHeader(pr)
		span.inject(pr.Out.Header)
	}
	rp.ModifyResponse = func(res *http.Response) error {
		removeOurHeaders(x.route.rule, res)
		return nil
	}
	rp.ErrorHandler = func(_ http.ResponseWriter, r *http.Request, err error) {
		rejection := p.unguardedFailure(r, err)
		o.reason = rejection.Reason
		x.route.refusals.write(x.w, x.r, rejection)
	}
	enableFullDuplex(x.w, x.r)
	o.aborted = serveReverseProxy(rp, x.w, x.r)
	span.endUpstream(x.w.status, x.w.status == 0)
	return o
}

// rewrite makes the request that the upstream sees of the one that came. ReverseProxy has
// taken the hop-by-hop headers already, also those that Connection names.
func (p *Proxy) rewrite(pr *httputil.ProxyRequest) {
	out, base := pr.Out, p.upstream.URL
	out.URL.Scheme, out.URL.Host = base.Scheme, base.Host
	delete(out.Header, "Content-Length") // written from the real length; a map of more than eight fields takes far more memory
	keepTarget(pr)
	if p.options.Upstream.PreserveHost {
		out.Host = pr.In.Host
	} else {
		out.Host = base.Host
	}
	p.trusted.setForwarded(pr)
	out.Trailer = pr.In.Trailer // its values come after the body
}

// keepTarget forwards the request target byte for byte. ReverseProxy has dropped from the
// query what Go can't parse, and net/url would re-encode some paths.
func keepTarget(pr *httputil.ProxyRequest) {
	u := pr.Out.URL
	u.RawQuery, u.ForceQuery = pr.In.URL.RawQuery, pr.In.URL.ForceQuery
	if t := target(pr.In); t != u.RequestURI() && !strings.HasPrefix(t, "//") {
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
