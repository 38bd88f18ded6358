package lifecycle

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests routes with "mode: observe".

const observeRoute = `  - {name: payments, path: /pay, mode: observe, identity_header: X-Account, max_request_body: 1KiB, max_response_body: 1KiB}`

func TestObserveForwardsAndReportsOutcomes(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: observeRoute})
		executions := 0
		wantForwarded := func(req harness.Request) {
			t.Helper()
			res := p.Send(t, req)
			executions++
			if res.Status != 201 || len(res.Values(harness.ReplayHeader)) > 0 || len(res.Values(expiresHeader)) > 0 {
				t.Fatalf("got\n%s\nwant a 201 without replay or expiry headers", res)
			}
			up.WantExecutions(t, executions)
		}
		req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
		wantForwarded(req)
		p.AwaitObserved(t, "executed", 1)
		wantForwarded(req)
		wantForwarded(req)
		p.AwaitObserved(t, "replayed", 2)
		other := req
		other.Body = "y"
		wantForwarded(other)
		p.AwaitObserved(t, "key_reuse", 1)
		other = req
		other.Header = append(harness.AccountHeader(), "Authorization: Bearer 0123456789abcdef")
		wantForwarded(other)
		p.AwaitObserved(t, "replay_scope", 1)

		wantForwarded(harness.Request{Header: harness.AccountHeader()})
		p.AwaitObserved(t, "missing_key", 1)
		wantForwarded(harness.Request{Key: "a b", Header: harness.AccountHeader()})
		p.AwaitObserved(t, "invalid_key", 1)
		wantForwarded(harness.Request{Key: harness.NewKey(), Header: append(harness.AccountHeader(), "Idempotency_Key: x")})
		p.AwaitObserved(t, "bad_request", 1)
		wantForwarded(harness.Request{Key: harness.NewKey()})
		p.AwaitObserved(t, "missing_identity", 1)
		wantForwarded(harness.Request{Key: harness.NewKey(), Header: []string{"X-Account: a b"}})
		p.AwaitObserved(t, "invalid_identity", 1)
		large := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader(), Body: strings.Repeat("x", 1025)}
		wantForwarded(large)
		p.AwaitObserved(t, "request_too_large", 1)
		if got := up.Last(t).Body; string(got) != large.Body {
			t.Errorf("upstream got %d bytes, want %d", len(got), len(large.Body))
		}

		up.SetHandler(harness.Gated(g, harness.Created))
		req.Key = harness.NewKey()
		running := p.SendAsync(req)
		g.AwaitArrival(t)
		second := p.SendAsync(req)
		g.AwaitArrival(t) // the duplicate is forwarded while the original is in flight
		p.AwaitObserved(t, "executed", 1)
		g.Open()
		running.Wait(t)
		second.Wait(t)
		executions += 2
		harness.Eventually(t, "the concurrent duplicate to be counted", func() bool {
			return p.Metric(t, `idemproxy_observed_requests_total{outcome="replayed",route="payments"}`)+p.Metric(t, `idemproxy_observed_requests_total{outcome="in_progress",route="payments"}`) == 3
		})
		p.AwaitObserved(t, "executed", 2)

		p.AwaitMetrics(t, map[string]float64{
			`requests_total{outcome="passed_through",route="payments"}`: float64(executions),
			`requests_total{outcome="rejected",route="payments"}`:       0,
			`conflicts_total{reason="key_reuse",route="payments"}`:      0,
			`in_flight{route="payments"}`:                               0,
			`buffered_bytes`:                                            0,
		})
		p.AwaitLog(t, `"outcome":"passed_through"`, `"would":"replayed"`, `"status":201`, `"key_hash":"`)
		p.AwaitLog(t, `"would":"missing_key"`)
	})
}

// TestObserveTracksUpstreamOutcomes verifies that each kind of upstream response or failure leaves
// the key in the same state as it would in enforce mode.
func TestObserveTracksUpstreamOutcomes(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(429, "later"), observeRoute)
	req := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
	p.Send(t, req).WantFresh(t, 429)
	p.AwaitObserved(t, "released", 1)
	p.Send(t, req).WantFresh(t, 429)
	p.AwaitObserved(t, "released", 2)

	up.SetHandler(harness.Text(503, "later"))
	lost := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
	p.Send(t, lost).WantFresh(t, 503)
	p.AwaitObserved(t, "failed", 1)
	p.Send(t, lost).WantFresh(t, 503)
	p.AwaitObserved(t, "outcome_unknown", 1)

	large := strings.Repeat("x", 2000)
	up.SetHandler(harness.Text(200, large))
	if res := p.Send(t, req).WantFresh(t, 200); string(res.Body) != large {
		t.Errorf("got %d bytes, want %d", len(res.Body), len(large))
	}
	p.AwaitObserved(t, "executed", 1)
	p.Send(t, req).WantFresh(t, 200)
	p.AwaitObserved(t, "response_not_stored", 1)

	up.SetHandler(harness.DropConnection())
	req.Key = harness.NewKey()
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.AwaitObserved(t, "upstream_failed", 1)
	up.SetHandler(harness.Created)
	p.Send(t, req).WantFresh(t, 201)
	p.AwaitObserved(t, "outcome_unknown", 2)

	up.SetHandler(harness.Hijack("HTTP/1.1 201 Created\r\nContent-Length: 100\r\n\r\nonly this"))
	req.Key = harness.NewKey()
	if got := harness.Receive(t, "the request to finish", p.SendAsync(req)); got.Err == nil {
		t.Errorf("truncated response was delivered as complete:\n%s", got.Response)
	}
	p.AwaitObserved(t, "upstream_failed", 2)
}

// A concurrent duplicate counts even if it ends after the original's window.
func TestObserveDuplicateOfSlowRequest(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: payments, path: /pay, mode: observe, identity_header: X-Account, missing_header: derive, key_from: [{fingerprint: 1s}]}
  - {name: short, path: /short, ttl: 3s}
  - {name: long, path: /long, ttl: 8s}`)
	req := harness.Request{Body: "x", Header: harness.AccountHeader()}
	begin := func() *harness.Gate {
		g := harness.NewGate(t)
		up.SetHandler(harness.Gated(g, harness.Created))
		p.SendAsync(req)
		g.AwaitArrival(t)
		up.SetHandler(harness.Created)
		return g
	}
	original := begin()
	p.AwaitExpiry(t, harness.Request{Target: "/long", Key: harness.NewKey()})
	duplicate := begin()
	original.Open()
	p.AwaitObserved(t, "executed", 1)
	p.AwaitExpiry(t, harness.Request{Target: "/short", Key: harness.NewKey()})
	duplicate.Open()
	p.AwaitObserved(t, "replayed", 1)
}

func TestObserveUnreachableUpstream(t *testing.T) {
	t.Parallel()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + harness.LocalAddr(1), Routes: observeRoute})
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
	for n := range 2 {
		p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
		p.AwaitObserved(t, "upstream_unreachable", float64(n+1))
	}
}

// TestObserveDuringStoreOutage verifies that an unreachable store doesn't affect clients.
func TestObserveDuringStoreOutage(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	for name, addr := range map[string]string{"refused": harness.LocalAddr(1), "silent": harness.SilentServer(t)} {
		s := harness.RedisStoreAt(addr, harness.StoreTimeout)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, SkipReadyWait: true, Routes: observeRoute})
		p.Send(t, harness.Request{Key: harness.NewKey(), Body: name, Header: harness.AccountHeader()}).WantFresh(t, 201)
		up.WantBodyExecutions(t, name, 1)
		p.AwaitObserved(t, "store_unavailable", 1)
	}
}

// TestObserveAndEnforceAreIsolated verifies that an enforcing instance neither replays records made
// in observe mode nor rejects requests because of claims made in observe mode.
func TestObserveAndEnforceAreIsolated(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: observeRoute}
	observer := harness.Start(t, s)
	s.Routes = strings.Replace(observeRoute, "mode: observe", "mode: enforce", 1)
	enforcer := harness.Start(t, s)

	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
	observer.Send(t, req).WantFresh(t, 201)
	observer.AwaitObserved(t, "executed", 1)
	first := enforcer.Send(t, req).WantFresh(t, 201)
	enforcer.Send(t, req).WantReplayOf(t, first)
	observer.Send(t, req).WantFresh(t, 201)
	observer.AwaitObserved(t, "replayed", 1)
	up.WantExecutions(t, 3)

	up.SetHandler(harness.Gated(g, harness.Created))
	req.Key = harness.NewKey()
	running := observer.SendAsync(req)
	g.AwaitArrival(t)
	up.SetHandler(harness.Created)
	enforcer.Send(t, req).WantFresh(t, 201)
	g.Open()
	running.Wait(t)
	up.WantExecutions(t, 5)
}

// TestObserveIsFullDuplex verifies that the request and response bodies stream concurrently and
// that the proxy delays neither.
func TestObserveIsFullDuplex(t *testing.T) {
	t.Parallel()
	up := newEchoServer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up, Routes: `  - {name: payments, path: /pay, mode: observe}`})
	req := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Transfer-Encoding: chunked"}}
	c := p.Open(t, req)
	res, err := c.Reader.ReadHead(req)
	if err != nil || res.Status != 200 {
		t.Fatalf("got %v, %v; want a 200 before the request body is complete", res, err)
	}
	for _, word := range []string{"one", "two"} {
		c.Send(t, "3\r\n"+word+"\r\n")
		var echo [8]byte
		if _, err := io.ReadFull(c.Reader.Buf, echo[:]); err != nil || string(echo[:]) != "3\r\n"+word+"\r\n" {
			t.Fatalf("got %q, %v; want a chunk containing %q", echo, err, word)
		}
	}
	c.Send(t, "0\r\n\r\n")
	if err := c.Reader.ReadBody(res); err != nil {
		t.Fatal(err)
	}
	if len(res.Trailers) != 1 || res.Trailers[0].Value != "42" {
		t.Errorf("got trailers %q, want X-Sum: 42", res.Trailers)
	}
	p.AwaitObserved(t, "executed", 1)
}

// newEchoServer starts a server that echoes the request body as it arrives and returns its URL.
func newEchoServer(t *testing.T) (url string) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		_ = control.EnableFullDuplex()
		w.Header().Set("Trailer", "X-Sum")
		w.WriteHeader(200)
		_ = control.Flush()
		buffer := make([]byte, 100)
		for {
			n, err := r.Body.Read(buffer)
			_, _ = w.Write(buffer[:n])
			_ = control.Flush()
			if err != nil {
				break
			}
		}
		w.Header().Set("X-Sum", "42")
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// TestObserveClientDisconnect verifies that a client disconnect cancels the upstream request, as it
// does for unguarded traffic. In enforce mode the request would have run to completion, so the
// retry is counted as a replay.
func TestObserveClientDisconnect(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	canceled := make(chan struct{})
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		g.Arrivals <- struct{}{}
		<-r.Ctx.Done()
		close(canceled)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: observeRoute})
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
	p.AddSecrets(req.Secrets()...)
	c := p.Open(t, req)
	g.AwaitArrival(t)
	c.Close()
	harness.Receive(t, "the upstream request to be canceled", canceled)
	p.AwaitObserved(t, "executed", 1)
	p.AwaitMetrics(t, map[string]float64{`clients_gone_total{route="payments"}`: 1})
	up.SetHandler(harness.Created)
	p.Send(t, req).WantFresh(t, 201)
	p.AwaitObserved(t, "replayed", 1)
}

// TestObservePassesUpgradesThrough verifies that a protocol upgrade works as if no rule matched.
func TestObservePassesUpgradesThrough(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Hijack("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nhello"), observeRoute)
	req := harness.Request{Key: harness.NewKey(), Header: append(harness.AccountHeader(), "Connection: Upgrade", "Upgrade: echo")}
	c := p.Open(t, req)
	res, err := c.Reader.ReadHead(req)
	if err != nil {
		t.Fatal(err)
	}
	var hello [5]byte
	if _, err := io.ReadFull(c.Reader.Buf, hello[:]); err != nil || res.Status != 101 || string(hello[:]) != "hello" {
		t.Errorf("got status %d, data %q, error %v; want 101 and hello", res.Status, hello, err)
	}
	c.Close()
	p.AwaitObserved(t, "bad_request", 1)
}

// TestObserveForwardsBodiesThatEnforceRejects verifies that a body is forwarded even if it exceeds
// body_timeout or max_buffered_bytes.
func TestObserveForwardsBodiesThatEnforceRejects(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 5s", Routes: harness.WithLimits(`  - {name: payments, path: /pay, mode: observe}`+harness.UploadsRoute, "max_buffered_bytes: 16KiB")})
	slow := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Content-Length: 10"}, Body: "01234"}
	c := p.Open(t, slow)
	// AwaitUploadTimeout starts a second upload and waits for it to time out. Wait for the first
	// upload to start, so that its body_timeout elapses earlier.
	p.AwaitMetricAtLeast(t, `in_flight{route="payments"}`, 1)
	p.AwaitUploadTimeout(t)
	c.Send(t, "56789")
	if res, err := c.Reader.ReadResponse(slow); err != nil || res.Status != 201 {
		t.Fatalf("got %v, %v; want a 201", res, err)
	}
	up.WantBodyExecutions(t, "0123456789", 1)
	p.AwaitObserved(t, "request_timeout", 1)

	large := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 64<<10)}
	p.Send(t, large).WantFresh(t, 201)
	up.WantBodyExecutions(t, large.Body, 1)
	p.AwaitObserved(t, "overloaded", 1)
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
}
