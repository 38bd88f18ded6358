package backlog

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// serve starts an upstream for HTTP/1.1 and h2c.
func serve(t *testing.T, l net.Listener, h harness.Handler) *harness.Upstream {
	t.Helper()
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	return harness.ServeUpstream(t, l, &protocols, h)
}

// startWithShim starts a proxy that reaches its upstream through a shim, and waits for as long as a
// test needs.
func startWithShim(t *testing.T, scheme, routes string, h harness.Handler) (*harness.Upstream, *harness.ControlledProxy, *testenv.Shim) {
	t.Helper()
	l := harness.Listen(t)
	up, shim := serve(t, l, h), testenv.NewShim(l.Addr().String())
	t.Cleanup(shim.Close)
	listen(t, shim)
	return up, harness.StartWithControl(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: scheme + "://" + shim.Addr(), Routes: routes,
		OutageTimeout: "4m", Upstream: "max_connection_age: 10m, health_path: /health",
	}), shim
}

func listen(t *testing.T, shim *testenv.Shim) {
	t.Helper()
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
}

func forEachScheme(t *testing.T, test func(t *testing.T, scheme string)) {
	t.Parallel()
	for _, scheme := range []string{"http", "h2c"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			test(t, scheme)
		})
	}
}

func wantKeys(t *testing.T, p *harness.ControlledProxy, query string, want int) {
	t.Helper()
	if keys := p.ListKeys(t, query); len(keys) != want {
		t.Fatalf("got the keys %v for the query %q, want %d", keys, query, want)
	}
}

// A balancer closes every other connection, like a round-robin TCP load balancer with one dead
// backend of two.
type balancer struct{ net.Listener }

func (b balancer) Accept() (net.Conn, error) {
	dead, err := b.Listener.Accept()
	if err != nil {
		return nil, err
	}
	dead.Close()
	return b.Listener.Accept()
}

// The upstream uses HTTP/2, for which a connection that closes before the server's preface is a
// failed dial.
func TestDeadBackendIsNoOutage(t *testing.T) {
	t.Parallel()
	const keys = 20
	l, g := harness.Listen(t), harness.NewGate(t)
	up := serve(t, balancer{l}, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Routes: harness.PaymentsRoute})
	var payments []payment
	for range keys { // each needs a new connection, because the earlier ones are still running
		payments = append(payments, pay(p))
		g.AwaitArrival(t)
	}
	g.Open()
	wantPaid(t, up, payments...)
	if waits, released := waitsAfter(t, p, keys, "upstream"), p.Metric(t, releases); waits > 0 || released > 0 {
		t.Errorf("%d requests waited for the upstream and %v claims were released, want none", waits, released)
	}
}

// Only new connections fail, as they do without DNS. The port never opens again. One payment keeps
// a connection busy meanwhile, because an idle one could expire on a slow machine.
//
// A local HTTP/1.1 connection would be renewed instead. The simulation's
// TestPooledConnectionsOutlastDNSOutage covers that protocol, and the races between the requests.
func TestPooledConnectionEndsOutage(t *testing.T) {
	t.Parallel()
	up, p, shim := startWithShim(t, "h2c", harness.PaymentsRoute, harness.Created)
	harness.Eventually(t, "the proxy to reuse connections", func() bool {
		accepted := shim.Accepted()
		wantPaid(t, up, pay(p.Proxy))
		return shim.Accepted() == accepted
	})
	p.AwaitHealthPath(t)
	g := harness.NewGate(t)
	up.SetHandler(harness.Gated(g, harness.Created))
	running := pay(p.Proxy)
	g.AwaitArrival(t)
	shim.Refuse()
	const excess = 5 // keys for which the pool has no connection
	payments := paySteadily(p.Proxy, shim.Accepted()-1+excess, 0)
	p.AwaitWaitingFor(t, "upstream", excess)
	g.Open()
	wantPaid(t, up, append(payments, running)...)
}

func TestStreamResetDuringRefusalLeavesKeyFree(t *testing.T) {
	t.Parallel()
	up, p, shim := startWithShim(t, "http", harness.PaymentsRoute, harness.Created)
	shim.Close()
	abandoned, frames := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.NewFrameClient(t, p.Proxy)
	frames.Post(t, 1, "/pay", abandoned.Key, abandoned.Body, true)
	p.AwaitWaitingFor(t, "upstream", 1)
	if err := frames.WriteRSTStream(1, http2.ErrCodeCancel); err != nil {
		t.Fatal(err)
	}
	p.AwaitInFlight(t, 0)
	frames.Close()
	listen(t, shim)
	p.Send(t, abandoned).WantFresh(t, 201)
	up.WantExecutions(t, 1)
}

func TestHTTP2ClientOutlastsRefusal(t *testing.T) {
	forEachScheme(t, func(t *testing.T, scheme string) {
		up, p, shim := startWithShim(t, scheme, harness.PaymentsRoute, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			harness.Text(201, string(r.Body))(w, r)
		})
		shim.Close()
		const keys = 10
		client := harness.H2CClient(t)
		var streams sync.WaitGroup
		t.Cleanup(streams.Wait)
		for range keys {
			streams.Go(func() {
				body := strings.Repeat(harness.Unique("order"), 2000) // needs several frames
				res := p.PostKey(t.Context(), t, client, harness.NewKey(), body)
				if echo, err := io.ReadAll(res.Body); err != nil || res.StatusCode != 201 || string(echo) != body {
					t.Errorf("got status %d, %d bytes, and error %v; want 201 and the request's body", res.StatusCode, len(echo), err)
				}
			})
		}
		p.AwaitWaitingFor(t, "upstream", keys)
		wantKeys(t, p, "", 0)
		listen(t, shim)
		streams.Wait()
		up.WantExecutions(t, keys)
	})
}

// The hop gives up its own claim, and leaves the recorded redirect alone.
func TestRedirectHopOutlastsRefusal(t *testing.T) {
	t.Parallel()
	up, p, shim := startWithShim(t, "http", harness.PaymentsRoute,
		harness.Hijack("HTTP/1.1 307 Temporary Redirect\r\nLocation: /pay?v=2\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"))
	root := harness.Request{Key: harness.NewKey(), Body: "x"}
	redirect := p.Send(t, root).WantFresh(t, 307)
	up.SetHandler(harness.Created)
	p.AwaitHealthPath(t)
	shim.Close()

	hop := root
	hop.Target = "/pay?v=2"
	pending := p.SendAsync(hop)
	p.AwaitWaitingFor(t, "upstream", 1)
	wantKeys(t, p, "", 1)
	p.Send(t, root).WantReplayOf(t, redirect)
	listen(t, shim)
	first := pending.Wait(t).WantFresh(t, 201)
	p.Send(t, root).WantReplayOf(t, redirect)
	p.Send(t, hop).WantReplayOf(t, first)
	up.WantBodyExecutions(t, "x", 2)
}

// The first attempt may have run, so the key must never become free.
func TestResendKeepsClaimDuringRefusal(t *testing.T) {
	t.Parallel()
	const operationHeader = "Idempotency-Operation"
	echo := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set(operationHeader, r.Header.Get(operationHeader))
		harness.Created(w, r)
	}
	up, p, shim := startWithShim(t, "http", fmt.Sprintf("  - {name: payments, path: /pay, on_unknown_outcome: resend, lease: %v}", harness.RenewedLease), echo)
	wantPaid(t, up, pay(p.Proxy)) // shows the proxy that the service deduplicates
	p.AwaitHealthPath(t)
	up.SetHandler(harness.TruncateResponse())
	lost := pay(p.Proxy)
	lost.Wait(t).WantRejected(t, 502, "upstream_failed")
	operation := up.Last(t).Header.Get(operationHeader)
	up.SetHandler(echo)
	shim.Close()

	resend := p.SendAsync(lost.Request)
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
	wantKeys(t, p, "state=in_progress", 1)
	listen(t, shim)
	first := resend.Wait(t).WantFresh(t, 201)
	if got := up.Last(t).Header.Get(operationHeader); got != operation {
		t.Errorf("the resend has the operation ID %q, want %q", got, operation)
	}
	p.Send(t, lost.Request).WantReplayOf(t, first)
	up.WantBodyExecutions(t, lost.Body, 2)
}
