package operations

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// checkout is a route that derives keys from fingerprints, like the form preset.
const checkout = `
  - name: payments
    path: /pay
    missing_header: derive
    key_from: [{fingerprint: 3s}]
    fingerprint: {cookies: [session]}
    in_flight: wait
    in_flight_wait: 1m
    lease: 3s`

// order returns a new form submission for the checkout route.
func order() harness.Request {
	return harness.Request{Body: harness.Unique("cart"), Header: []string{"Cookie: session=1"}}
}

func TestFingerprintKeyIsHeldAfterCrash(t *testing.T) {
	harness.ForEachPersistentStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Created), checkout)
		req := order()
		p.SendAsync(req)
		g.AwaitArrival(t)
		p.Kill()
		g.Open()
		p.Relaunch()

		p.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown")
		p.AwaitExpiry(t, order())
		req.Header = append(req.Header, "Accept: text/html,application/xhtml+xml", "Sec-Fetch-Mode: navigate")
		if page := p.Send(t, req); page.Status != 409 || !strings.Contains(string(page.Body), "order may have been placed") {
			t.Errorf("after the window: got\n%s\nwant the 409 page for an unknown outcome", page)
		}
		up.WantBodyExecutions(t, req.Body, 1)
	})
}

func TestHoldStartsWhenOutcomeBecomesUnknown(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Text(504, "")), `  - {name: payments, path: /pay, ttl: 6s, unknown_ttl: 6s, lease: 2s}`)
		req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
		running := p.SendAsync(req)
		g.AwaitArrival(t)
		up.SetHandler(harness.Created)
		p.AwaitExpiry(t, harness.Request{Key: harness.NewKey()})

		unknownSince := time.Now()
		g.Open()
		running.Wait(t).WantFresh(t, 504)
		harness.Eventually(t, "expired", func() bool { return p.Send(t, req).Status == 201 })
		if held := time.Since(unknownSince); held < 6*time.Second-10*time.Millisecond {
			t.Errorf("the key was held for %v, want the full TTL", held)
		}
		up.WantBodyExecutions(t, req.Body, 2)
	})
}

func TestUndeliveredRecordOutlivesWindow(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		for name, body := range map[string]string{"buffered": "thanks", "in parts": strings.Repeat("x", 2<<20)} {
			t.Run(name, func(t *testing.T) {
				g := harness.NewGate(t)
				up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Text(201, body)), checkout+"\n    max_response_body: 4MiB")
				req := order()
				browser := p.Open(t, req)
				g.AwaitArrival(t)
				browser.Close()
				up.SetHandler(harness.Created)
				// Give the proxy time to notice the disconnect by waiting for an unrelated order to
				// expire.
				p.AwaitExpiry(t, order())
				g.Open()
				p.AwaitInFlight(t, 0)
				p.AwaitExpiry(t, order())

				if res := p.Send(t, req); res.Get(harness.ReplayHeader) != "true" || string(res.Body) != body {
					t.Fatalf("after the window: got %.300s, want a replay", res)
				}
				up.WantBodyExecutions(t, req.Body, 1)

				// The deduplication window starts when the response is first delivered. In this
				// test, the first delivery is the replay above. Later replays do not extend the
				// window.
				harness.Eventually(t, "a deliberate repeat", func() bool { return p.Send(t, req).Get(harness.ReplayHeader) == "" })
				up.WantBodyExecutions(t, req.Body, 2)
			})
		}
	})
}

// A server error can follow an order, so the identical form must not run again after the window.
func TestServerErrorOutlivesWindow(t *testing.T) {
	harness.ForLocalAndSharedStore(t, func(t *testing.T, s harness.Store) {
		for name, test := range map[string]struct {
			settings   string
			status     int
			body       string
			executions int
		}{
			"500":            {"", 500, "failed", 1},
			"500 in parts":   {"max_response_body: 4MiB", 500, strings.Repeat("x", 2<<20), 1},
			"500 not stored": {"max_response_body: 1KiB", 500, strings.Repeat("x", 2<<20), 1},
			"error_if":       {"error_if: [{json: /error}]", 200, `{"error": "failed"}`, 1},
			"decline":        {"", 402, "declined", 2},
			"release policy": {"on_unknown_outcome: release", 500, "failed", 2},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				up, p := harness.StartWithUpstream(t, s, harness.Text(test.status, test.body), checkout+"\n    "+test.settings)
				req := order()
				p.Send(t, req).WantFresh(t, test.status)
				up.SetHandler(harness.Created)

				repeatAfterWindow := func() {
					p.AwaitInFlight(t, 0)
					p.AwaitExpiry(t, order())
					p.Send(t, req)
					up.WantBodyExecutions(t, req.Body, test.executions)
				}
				repeatAfterWindow()
				if test.executions == 1 {
					repeatAfterWindow() // a delivered replay doesn't shorten the TTL either
				}
			})
		}
	})
}

func TestWindowStartsWhenSlowDownloadEnds(t *testing.T) {
	for name, size := range map[string]int{"buffered": 1 << 20, "in parts": 8 << 20, "not stored": 12 << 20} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(201, strings.Repeat("x", size)), checkout+"\n    max_response_body: 10MiB")
			req := order()
			stalled := p.Open(t, req)
			p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="complete"}`, 1)
			up.SetHandler(harness.Created)
			p.AwaitExpiry(t, order())
			if _, err := p.Open(t, req).Reader.ReadHead(req); err != nil {
				t.Fatal(err)
			}
			up.WantBodyExecutions(t, req.Body, 1)
			if _, err := stalled.Reader.ReadResponse(req); err != nil {
				t.Fatal(err)
			}
			harness.Eventually(t, "a deliberate repeat", func() bool { return p.Send(t, req).Get("Content-Type") == "application/json" })
			up.WantBodyExecutions(t, req.Body, 2)
		})
	}
}

// beginPause starts a pause without waiting for in-flight requests to finish.
func beginPause(t *testing.T, c *harness.ControlledProxy) {
	t.Helper()
	go harness.RoundTrip(c.ControlAddr, harness.Request{Raw: "POST /pause?for=4m HTTP/1.1\r\nHost: " + c.ControlAddr + "\r\nAuthorization: Bearer " + harness.ControlToken + "\r\n\r\n"})
	c.AwaitLog(t, "pause", `"for"`)
}

func TestDuplicateDuringPause(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: checkout + "\n  - {name: api, path: /api}"})
	form, call := order(), harness.Request{Target: "/api", Key: harness.NewKey()}
	first := p.SendAsync(form)
	g.AwaitArrival(t)
	p.SendAsync(call)
	g.AwaitArrival(t)
	beginPause(t, p)

	p.Send(t, call).WantRejected(t, 409, "in_progress")
	second := p.SendAsync(form)
	p.AwaitInFlight(t, 2)
	g.Open()
	second.Wait(t).WantReplayOf(t, first.Wait(t))
	up.WantExecutions(t, 2)
}

func TestWaiterDoesNotExecuteDuringPause(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Text(429, "")))
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: checkout})
	req := order()
	first := p.SendAsync(req)
	g.AwaitArrival(t)
	beginPause(t, p)
	second := p.SendAsync(req)
	p.AwaitMetrics(t, map[string]float64{`waiting{reason="duplicate",route="payments"}`: 1})
	up.SetHandler(harness.Created)
	g.Open()
	first.Wait(t).WantFresh(t, 429)
	// The key is released twice: first after the 429, and then by the waiter, which claims the key
	// but can't be forwarded during the pause.
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="release"}`, 2)
	up.WantBodyExecutions(t, req.Body, 1)

	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/resume", ""), 200, "")
	second.Wait(t).WantFresh(t, 201)
	up.WantBodyExecutions(t, req.Body, 2)
}

func TestPausedInstanceReplaysPeerRecord(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: strings.ReplaceAll(checkout, "3s", "9s")}
	paused, other := harness.StartWithControl(t, cfg), harness.Start(t, cfg)
	beginPause(t, paused)
	req := order()
	queued := paused.SendAsync(req)
	paused.AwaitInFlight(t, 1)
	first := other.Send(t, req).WantFresh(t, 201)
	queued.Wait(t).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

func TestOnlyClaimingRouteTakesOver(t *testing.T) {
	t.Parallel()
	const search = "\n  - {name: search, path: /search, on_unknown_outcome: release}"
	up := harness.NewUpstream(t, harness.DropConnection())
	cfg := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute + search}
	p := harness.Start(t, cfg)
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, harness.Request{Target: "/search", Key: req.Key}).WantRejected(t, 409, "outcome_unknown")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 1)

	up.SetHandler(harness.Created)
	cfg.Routes = "  - {name: payments, path: /pay, on_unknown_outcome: release}" + search
	p.Reconfigure(t, cfg)
	p.Reload()
	harness.Eventually(t, "taken over under the new policy", func() bool { return p.Send(t, req).Status == 201 })
	up.WantExecutions(t, 2)
}

func TestRouteOverridesResponseTimeout(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 2s",
		Routes: harness.PaymentsRoute + "\n  - {name: jobs, path: /jobs, response_timeout: 1h}",
	})
	job := harness.Request{Target: "/jobs", Key: harness.NewKey(), Body: harness.Unique("job")}
	running := p.SendAsync(job)
	g.AwaitArrival(t)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 504, "upstream_timeout")
	g.Open()
	first := running.Wait(t).WantFresh(t, 201)
	p.Send(t, job).WantReplayOf(t, first)
	up.WantBodyExecutions(t, job.Body, 1)
}

func TestHungUpstreamHitsDefaultConcurrencyLimit(t *testing.T) {
	const limit = 1024
	resume := make(chan struct{})
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	done := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, done).WantFresh(t, 201)
	up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		select {
		case <-resume:
		case <-t.Context().Done():
		}
		harness.Created(w, r)
	})
	// An unfinished upload does not count toward the concurrency limit.
	p.Open(t, harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Content-Length: 2"}, Body: "x"})
	for range limit {
		p.Open(t, harness.Request{Key: harness.NewKey()})
	}
	harness.Eventually(t, "all forwarded", func() bool { return len(up.Requests()) == 1+limit })
	p.Send(t, done).WantReplayOf(t, first)
	req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
	p.Send(t, req).WantRejected(t, 503, "overloaded")
	close(resume)
	harness.Eventually(t, "admitted", func() bool { return p.Send(t, req).Status == 201 })
	up.WantBodyExecutions(t, req.Body, 1)
}

// Each lease renewal also extends the entry's lifetime in the store. The key therefore stays
// blocked after a crash, even if the request had been running for longer than lease + unknown_ttl.
func TestRenewalExtendsHold(t *testing.T) {
	harness.ForEachPersistentStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Created), `  - {name: payments, path: /pay, ttl: 8s, unknown_ttl: 8s, lease: 3s}`)
		req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
		p.SendAsync(req)
		g.AwaitArrival(t)
		up.SetHandler(harness.Created)
		p.AwaitExpiry(t, harness.Request{Key: harness.NewKey()})
		p.AwaitExpiry(t, harness.Request{Key: harness.NewKey()})
		p.Kill()
		g.Open()
		p.Relaunch()
		p.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown")
		up.WantBodyExecutions(t, req.Body, 1)
	})
}
