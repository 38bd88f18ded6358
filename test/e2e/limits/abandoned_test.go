package limits

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

// A load balancer cancels more guarded requests than an HTTP/2 connection has handlers.
func TestAbandonedExecutionsLeaveTheirConnection(t *testing.T) {
	t.Parallel()
	const abandoned = 300
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		Upstream: "response_timeout: 1h", Limits: fmt.Sprint("max_concurrent: ", abandoned),
	})
	c, requests := harness.NewFrameClient(t, p), make([]harness.Request, abandoned)
	for i := range requests {
		requests[i] = harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
		c.Abandon(t, uint32(2*i+1), requests[i], g)
	}

	up.SetHandler(harness.Created)
	if err := c.SendHeaders(2*abandoned+1, true, ":method", "GET", ":scheme", "http", ":authority", p.Addr, ":path", "/free"); err != nil {
		t.Fatal(err)
	}
	frame, err := c.ReadFrame()
	for err == nil && frame.Header().StreamID == 0 {
		frame, err = c.ReadFrame()
	}
	if head, ok := frame.(*http2.MetaHeadersFrame); !ok || head.PseudoValue("status") != "201" {
		t.Fatalf("unguarded GET: got %v, %v; want status 201", frame, err)
	}
	c.Ping(t)

	const leastCost = 16 << 10
	p.AwaitInFlight(t, abandoned)
	p.AwaitMetricAtLeast(t, "client_memory_bytes", abandoned*leastCost)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "overloaded")

	g.Open()
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 0, `clients_gone_total{route="payments"}`: abandoned})
	for _, req := range requests {
		wantReplay(t, p.Send(t, req), 201)
		up.WantBodyExecutions(t, req.Body, 1)
	}
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	c.Close()
	p.AwaitMetrics(t, map[string]float64{"client_memory_bytes": 0})
	p.Stop()
	if n := strings.Count(p.Log.String(), `"client_gone":true`); n != abandoned {
		t.Errorf("%d abandoned requests were logged, want %d", n, abandoned)
	}
}

func wantReplay(t *testing.T, res *harness.Response, status int) {
	t.Helper()
	if res.Status != status || res.Get(harness.ReplayHeader) != "true" {
		t.Fatalf("got\n%s\nwant a replayed %d", res, status)
	}
}

func TestPauseWaitsForAbandonedExecution(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	harness.NewFrameClient(t, p.Proxy).Abandon(t, 1, req, g)
	if res := p.Call(t, "POST", "/pause?for=2s", ""); res.Status != 409 {
		t.Fatalf("pause during the execution: got %s, want 409", res)
	}
	g.Open()
	if res := p.Call(t, "POST", "/pause?for=1m", ""); res.Status != 200 {
		t.Fatalf("pause after the execution: got %s, want 200", res)
	}
	// a pause waits for the upstream's response, but not for its record
	wantReplay(t, p.SendUntilFinal(t, req), 201)
	up.WantExecutions(t, 1)
}

// The execution is recorded if it ends within shutdown_grace, and is an unknown outcome otherwise.
func TestShutdownWaitsForAbandonedExecution(t *testing.T) {
	t.Parallel()
	for _, grace := range []string{"1h", "1s"} {
		t.Run(grace, func(t *testing.T) {
			t.Parallel()
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
			p := harness.Start(t, harness.Config{Store: harness.FileStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Server: "shutdown_grace: " + grace})
			c, req := harness.NewFrameClient(t, p), harness.Request{Key: harness.NewKey(), Body: "x"}
			c.Abandon(t, 1, req, g)
			p.Terminate()
			// net/http closes the connection, because it has no streams
			for err := error(nil); err == nil; {
				_, err = c.ReadFrame()
			}
			if grace == "1h" {
				if p.ExitsWithin(time.Second) {
					t.Fatal("the proxy exited during the execution")
				}
				g.Open()
			}
			p.AwaitExit()
			p.Relaunch()
			if res := p.Send(t, req); grace == "1h" {
				wantReplay(t, res, 201)
			} else {
				res.WantRejected(t, 409, "outcome_unknown")
			}
			up.WantExecutions(t, 1)
		})
	}
}

// The client abandons each hop of a redirect, and then follows the recorded ones.
func TestAbandonedRedirect(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, nil)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: payments, path: "/pay/{hop}"}`})
	c, key := harness.NewFrameClient(t, p), harness.NewKey()
	for i, status := range []int{307, 201} {
		g, req := harness.NewGate(t), harness.Request{Target: fmt.Sprint("/pay/", i), Key: key, Body: "x"}
		up.SetHandler(harness.Gated(g, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Location", "/pay/1")
			w.WriteHeader(status)
		}))
		c.Abandon(t, uint32(2*i+1), req, g)
		g.Open()
		wantReplay(t, p.SendUntilFinal(t, req), status)
	}
	up.WantExecutions(t, 2)
}
