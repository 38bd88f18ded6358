package lifecycle

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// These tests are about mode: observe.

const observing = `  - {name: payments, path: /pay, mode: observe, identity_header: X-Account, max_request_body: 1KiB, max_response_body: 1KiB}`

func TestObserveForwardsEverythingAndTells(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: observing})
		seen := 0
		passes := func(req harness.Request) {
			t.Helper()
			res := p.Send(t, req)
			seen++
			if res.Status != 201 || len(res.Values(harness.ReplayHeader)) > 0 || len(res.Values(expires)) > 0 {
				t.Fatalf("the response came as\n%s", res)
			}
			up.WantExecutions(t, seen)
		}
		req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
		passes(req)
		p.AwaitObserved(t, "executed", 1)
		passes(req)
		passes(req)
		p.AwaitObserved(t, "replayed", 2)
		other := req
		other.Body = "y"
		passes(other)
		p.AwaitObserved(t, "key_reuse", 1)
		other = req
		other.Header = append(harness.AccountHeader(), "Authorization: Bearer 0123456789abcdef")
		passes(other)
		p.AwaitObserved(t, "replay_scope", 1)

		passes(harness.Request{Header: harness.AccountHeader()})
		p.AwaitObserved(t, "missing_key", 1)
		passes(harness.Request{Key: "a b", Header: harness.AccountHeader()})
		p.AwaitObserved(t, "invalid_key", 1)
		passes(harness.Request{Key: harness.NewKey(), Header: append(harness.AccountHeader(), "Idempotency_Key: x")})
		p.AwaitObserved(t, "bad_request", 1)
		passes(harness.Request{Key: harness.NewKey()})
		p.AwaitObserved(t, "missing_identity", 1)
		passes(harness.Request{Key: harness.NewKey(), Header: []string{"X-Account: a b"}})
		p.AwaitObserved(t, "invalid_identity", 1)
		large := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader(), Body: strings.Repeat("x", 1025)}
		passes(large)
		p.AwaitObserved(t, "request_too_large", 1)
		if got := up.Last(t).Body; string(got) != large.Body {
			t.Errorf("the upstream got %d bytes", len(got))
		}

		up.SetHandler(harness.Gated(g, harness.Created))
		req.Key = harness.NewKey()
		const claims = `store_duration_seconds_count{op="claim"}`
		before := p.Metric(t, "idemproxy_"+claims)
		running := p.SendAsync(req)
		g.AwaitArrival(t)
		p.AwaitMetricAtLeast(t, claims, before+1)
		second := p.SendAsync(req)
		g.AwaitArrival(t) // it is not refused: it runs beside the first
		p.AwaitMetricAtLeast(t, claims, before+2)
		p.AwaitObserved(t, "executed", 1)
		g.Open()
		running.Wait(t)
		second.Wait(t)
		seen += 2
		p.AwaitObserved(t, "in_progress", 1)
		p.AwaitObserved(t, "executed", 2)

		p.AwaitMetrics(t, map[string]float64{
			`requests_total{outcome="passed_through",route="payments"}`: float64(seen),
			`requests_total{outcome="rejected",route="payments"}`:       0,
			`conflicts_total{reason="key_reuse",route="payments"}`:      0,
			`in_flight{route="payments"}`:                               0,
			`buffered_bytes`:                                            0,
		})
		p.AwaitLog(t, `"outcome":"passed_through"`, `"would":"replayed"`, `"status":201`, `"key_hash":"`)
		p.AwaitLog(t, `"would":"missing_key"`)
	})
}

// What the upstream comes to ends the claim as enforce would end it.
func TestObserveFollowsTheUpstream(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(429, "later"), observing)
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
		t.Errorf("%d bytes came through", len(res.Body))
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
	if got := harness.Receive(t, "end", p.SendAsync(req)); got.Err == nil {
		t.Errorf("a response that is cut came as a whole one:\n%s", got.Response)
	}
	p.AwaitObserved(t, "upstream_failed", 2)
}

func TestObserveAnUnreachableUpstream(t *testing.T) {
	t.Parallel()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + harness.LocalAddr(1), Routes: observing})
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
	for n := range 2 {
		p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
		p.AwaitObserved(t, "upstream_unreachable", float64(n+1))
	}
}

// A store that is away changes nothing for clients.
func TestObserveWithoutAStore(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	for name, addr := range map[string]string{"refused": harness.LocalAddr(1), "silent": harness.SilentServer(t)} {
		s := harness.RedisStoreAt(addr, harness.StoreTimeout)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, SkipReadyWait: true, Routes: observing})
		p.Send(t, harness.Request{Key: harness.NewKey(), Body: name, Header: harness.AccountHeader()}).WantFresh(t, 201)
		up.WantBodyExecutions(t, name, 1)
		p.AwaitObserved(t, "store_unavailable", 1)
	}
}

// What was recorded while a rule observed is never replayed, and a claim that an observer
// holds refuses nobody.
func TestObserveAndEnforceShareNothing(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: observing}
	observer := harness.Start(t, s)
	s.Routes = strings.Replace(observing, "mode: observe", "mode: enforce", 1)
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

// Request and response stream in both directions at once, and nothing is waited for.
func TestObserveIsFullDuplex(t *testing.T) {
	t.Parallel()
	up := newDuplex(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up, Routes: `  - {name: payments, path: /pay, mode: observe}`})
	req := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Transfer-Encoding: chunked"}}
	c := p.Open(t, req)
	res, err := c.Reader.ReadHead(req)
	if err != nil || res.Status != 200 {
		t.Fatalf("the response is held back: %v, %v", res, err)
	}
	for _, word := range []string{"one", "two"} {
		c.Send(t, "3\r\n"+word+"\r\n")
		var echo [8]byte
		if _, err := io.ReadFull(c.Reader.Buf, echo[:]); err != nil || string(echo[:]) != "3\r\n"+word+"\r\n" {
			t.Fatalf("echo %q, %v", echo, err)
		}
	}
	c.Send(t, "0\r\n\r\n")
	if err := c.Reader.ReadBody(res); err != nil {
		t.Fatal(err)
	}
	if len(res.Trailers) != 1 || res.Trailers[0].Value != "42" {
		t.Errorf("trailers %q", res.Trailers)
	}
	p.AwaitObserved(t, "executed", 1)
}

// newDuplex is a service that repeats a body while it arrives.
func newDuplex(t *testing.T) (url string) {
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

// A client that hangs up ends its request, as in plain forwarding. Under enforce the request would
// have run to its end: its retry would have been replayed.
func TestObserveAClientThatHangsUp(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	ended := make(chan struct{})
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		g.Arrivals <- struct{}{}
		<-r.Ctx.Done()
		close(ended)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: observing})
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
	p.AddSecrets(req.Secrets()...)
	c := p.Open(t, req)
	g.AwaitArrival(t)
	c.Close()
	harness.Receive(t, "end of the request at the upstream", ended)
	p.AwaitObserved(t, "executed", 1)
	p.AwaitMetrics(t, map[string]float64{`clients_gone_total{route="payments"}`: 1})
	up.SetHandler(harness.Created)
	p.Send(t, req).WantFresh(t, 201)
	p.AwaitObserved(t, "replayed", 1)
}

// An upgrade passes, as if there were no rule.
func TestObserveAnUpgrade(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Hijack("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\nhello"), observing)
	req := harness.Request{Key: harness.NewKey(), Header: append(harness.AccountHeader(), "Connection: Upgrade", "Upgrade: echo")}
	c := p.Open(t, req)
	res, err := c.Reader.ReadHead(req)
	if err != nil {
		t.Fatal(err)
	}
	var hello [5]byte
	if _, err := io.ReadFull(c.Reader.Buf, hello[:]); err != nil || res.Status != 101 || string(hello[:]) != "hello" {
		t.Errorf("status %d, %q, %v", res.Status, hello, err)
	}
	c.Close()
	p.AwaitObserved(t, "bad_request", 1)
}

// A slow body passes as it comes, whatever enforce would have said; so does one for whose
// copy there is no room.
func TestObserveBodiesThatEnforceWouldRefuse(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 5s", Routes: harness.WithLimits(`  - {name: payments, path: /pay, mode: observe}`+harness.UploadsRoute, "max_buffered_bytes: 16KiB")})
	slow := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Content-Length: 10"}, Body: "01234"}
	c := p.Open(t, slow)
	p.AwaitMetricAtLeast(t, `in_flight{route="payments"}`, 1) // it begins before the other upload
	p.AwaitUploadTimeout(t)
	c.Send(t, "56789")
	if res, err := c.Reader.ReadResponse(slow); err != nil || res.Status != 201 {
		t.Fatalf("the response is %v, %v", res, err)
	}
	up.WantBodyExecutions(t, "0123456789", 1)
	p.AwaitObserved(t, "request_timeout", 1)

	large := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 64<<10)}
	p.Send(t, large).WantFresh(t, 201)
	up.WantBodyExecutions(t, large.Body, 1)
	p.AwaitObserved(t, "overloaded", 1)
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
}
