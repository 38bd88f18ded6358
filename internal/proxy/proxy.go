package proxy

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"runtime"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/sync/singleflight"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/livefile"
	"idemproxy/internal/proxy/upstream"
	"idemproxy/internal/store/driver"
)

// Options are what a Proxy is made of. All fields but Tracing, Version, AccessLog and Replica
// are required.
type Options struct {
	Server    ServerConfig
	Admin     AdminConfig
	Upstream  upstream.Config
	Limits    limits.Config
	Tracing   TracingConfig
	Version   string // of the program, for its spans
	Routes    []policy.Rule
	Store     driver.Store // the Proxy uses it until Serve returns, and doesn't close it
	Metrics   *metrics.Metrics
	Log       *zap.Logger
	AccessLog bool   // a line for each request that a rule matches
	Replica   string // this replica's name, which claims and records carry; may be empty
}

// A Proxy stands in front of an upstream and makes the requests that its rules guard safe to
// retry. Make one with New, then call Listen and Serve once each.
type Proxy struct {
	options    Options
	rules      atomic.Pointer[rules]
	ledger     *dedup.Ledger
	limits     *limits.Limits
	parsers    parsers
	upstream   *upstream.Upstream
	unguarded  *httputil.ReverseProxy // for what no rule matches
	refusals   *refusals              // the same
	passed     *metrics.Route         // the same
	authClient *http.Client           // for replay_auth
	buffers    *buffers
	silent     *log.Logger // errors are returned or logged by us
	unmatched  *zap.Logger // writes a line a minute
	trusted    trustedProxies
	tracing    *tracing    // nil: none
	tls        *tls.Config // of the listener; nil for plain HTTP

	listener, adminListener net.Listener

	draining   atomic.Pointer[time.Time] // since when; nil: it does not
	serving    context.Context           // ends when no more requests are served
	stop       context.CancelFunc
	running    counter // requests, also those that have upgraded their connection
	sentOn     counter // requests that a pause waits for
	pause      atomic.Pointer[pause]
	executions executions
	background *background

	storeHealth atomic.Pointer[storeHealth] // nil before the first probe
	probes      singleflight.Group          // of the store
	watching    atomic.Int64                // calls of WatchStore since the watch began; 0: there is none
	unreached   atomic.Pointer[episode]     // the upstream
	overload    atomic.Pointer[episode]
}

// New makes a Proxy. It fails on what Validate or CheckRoutes would refuse, and on certificates
// and keys that can't be read; it neither listens nor connects.
func New(o Options) (*Proxy, error) {
	reloadFailed := livefile.LogAndCount(o.Log, o.Metrics.FileReloadFailed)
	up, err := upstream.New(o.Upstream, reloadFailed)
	if err != nil {
		return nil, err
	}
	trusted, err := newTrustedProxies(o.Server.TrustedProxies)
	if err != nil {
		return nil, err
	}
	listenTLS, err := serverTLS(o.Server.TLS, reloadFailed)
	if err != nil {
		return nil, err
	}
	spans, err := newTracing(o.Tracing, o.Version, o.Log)
	if err != nil {
		return nil, err
	}
	p := &Proxy{
		options:    o,
		ledger:     dedup.NewLedger(o.Store, o.Replica),
		limits:     limits.New(o.Limits, o.Metrics),
		parsers:    make(parsers, runtime.GOMAXPROCS(0)),
		upstream:   up,
		refusals:   refusalsOf(nil),
		passed:     o.Metrics.Route(""),
		authClient: newAuthClient(),
		buffers:    newBuffers(),
		silent:     log.New(io.Discard, "", 0),
		unmatched:  o.Log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return zapcore.NewSamplerWithOptions(c, time.Minute, 1, 0) })),
		trusted:    trusted,
		tracing:    spans,
		tls:        listenTLS,
		background: newBackground(o.Log),
	}
	p.unguarded = p.reverseProxy(up.Unguarded)
	p.unguarded.ErrorHandler = p.forwardFailed
	p.serving, p.stop = context.WithCancel(context.Background())
	return p, p.exchangeRules(Reloadable{o.Routes, o.Limits, o.AccessLog})
}

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	p.running.Add(1)
	defer p.running.Add(-1)
	w := p.newResponseWriter(rw, r)
	defer w.leave()
	defer w.beginWait() // net/http sends the end of the response after this
	resetOnAbort(r, func() {
		defer p.recoverPanic(w, r)
		defer readRest(w, r)()
		p.dispatch(w, r)
	})
}

// dispatch responds to what is for the proxy itself, and has the others served by their rule. What no
// rule matches is forwarded as by any reverse proxy.
func (p *Proxy) dispatch(w *responseWriter, r *http.Request) {
	if rejection := prepare(r); rejection != nil {
		boundUnread(w, r)
		p.refusals.write(w, r, rejection)
		return
	}
	if r.Host == "" {
		r.Host = p.upstream.URL.Host // which the upstream gets then
	}
	if p.asksStatus(r) {
		p.keyStatus(w, r)
		return
	}
	routes := p.rules.Load().routes
	if routes.preflight(w, r) {
		return
	}
	form := p.searchForm(w, r, routes)
	route := routes.match(r)
	if form != nil {
		defer form.release()
		if form.undecided != nil && (route == nil || route.rule.Mode != policy.ModeEnforce) {
			route = form.undecided
		}
	}
	guarded := route != nil && route.rule.Mode == policy.ModeEnforce // then claim waits for the end of a pause
	if !guarded && !p.enterLater(w, r, nil) {
		panic(http.ErrAbortHandler) // the client is gone
	}
	if route == nil {
		p.forward(w, r, routes)
		return
	}
	if route.cors != nil {
		w.replaceCORS = func() { route.replaceCORS(w, r) }
	}
	p.serve(exchange{w: w, r: r, form: form, route: route, span: p.tracing.begin(r, route)})
}
