package lifecycle

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests rules with "in_flight: wait".

// wantWaitResults checks how many waits ended with each result. It also checks that no request is
// still waiting or holding buffer memory.
func wantWaitResults(t *testing.T, p *harness.Proxy, results map[string]float64) {
	t.Helper()
	want := map[string]float64{`waiting{reason="duplicate",route="payments"}`: 0, "buffered_bytes": 0}
	for result, n := range results {
		want[`waits_total{reason="duplicate",result="`+result+`",route="payments"}`] = n
	}
	p.AwaitMetrics(t, want)
}

func TestWaitersGetTheReplay(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			w.Header()["X-Several"] = []string{"b", "a"}
			harness.Created(w, r)
		}))
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.WaitingRoute})
		req := harness.Request{Key: harness.NewKey(), Body: `{"amount":100}`, Header: []string{"Authorization: Bearer " + harness.Unique("a")}}
		owner := p.SendAsync(req)
		g.AwaitArrival(t)
		same := p.StartWaiters(t, 5, req)
		other, foreign := req, req
		other.Body = `{"amount":101}`
		foreign.Header = []string{"Authorization: Bearer " + harness.Unique("b")}
		reused, unauthorized := p.StartWaiters(t, 1, other), p.StartWaiters(t, 1, foreign)
		g.Open()
		first := owner.Wait(t).WantFresh(t, 201)
		for _, d := range same {
			d.Wait(t).WantReplayOf(t, first)
		}
		reused[0].Wait(t).WantRejected(t, 422, "key_reuse")
		unauthorized[0].Wait(t).WantRejected(t, 409, "replay_scope")
		up.WantExecutions(t, 1)
		wantWaitResults(t, p, map[string]float64{"replayed": 5, "rejected": 2})
		p.AwaitLog(t, `"outcome":"replayed"`, `"waited":`)
		p.Send(t, req).WantReplayOf(t, first)
	})
}

func TestWaitersOnAnotherInstance(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.WaitingRoute}
		a, b := harness.Start(t, cfg), harness.Start(t, cfg)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		owner := a.SendAsync(req)
		g.AwaitArrival(t)
		all := append(b.StartWaiters(t, 10, req), a.StartWaiters(t, 3, req)...)
		g.Open()
		first := owner.Wait(t).WantFresh(t, 201)
		for _, d := range all {
			d.Wait(t).WantReplayOf(t, first)
		}
		up.WantExecutions(t, 1)
		wantWaitResults(t, b, map[string]float64{"replayed": 10})
		wantWaitResults(t, a, map[string]float64{"replayed": 3})
	})
}

// TestManyWaitersOnOneKey verifies that many waiters on one key don't block other keys.
func TestManyWaitersOnOneKey(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Created), harness.WaitingRoute)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		owner := p.SendAsync(req)
		g.AwaitArrival(t)
		up.SetHandler(harness.Created)
		const waiters, others = 200, 20
		var all []harness.Pending
		for len(all) < waiters {
			all = append(all, p.StartWaiters(t, 20, req)...)
		}
		for range others {
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
		}
		g.Open()
		first := owner.Wait(t).WantFresh(t, 201)
		for _, d := range all {
			d.Wait(t).WantReplayOf(t, first)
		}
		up.WantExecutions(t, 1+others)
		wantWaitResults(t, p, map[string]float64{"replayed": waiters})
	})
}

// TestOneWaiterTakesOverReleasedKey verifies that each time a key is released, exactly one waiter
// claims it.
func TestOneWaiterTakesOverReleasedKey(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		var running, peak atomic.Int32
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			if n := running.Add(1); n > peak.Load() {
				peak.Store(n)
			}
			g.Wait()
			running.Add(-1)
			if r.Seq <= 4 {
				w.WriteHeader(http.StatusTooManyRequests)
				return
			}
			harness.Created(w, r)
		})
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.WaitingRoute}
		instances := []*harness.Proxy{harness.Start(t, cfg)}
		if s.Shared {
			instances = append(instances, harness.Start(t, cfg))
		}
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		all := []harness.Pending{instances[0].SendAsync(req)}
		g.AwaitArrival(t)
		for _, p := range instances {
			all = append(all, p.StartWaiters(t, 6, req)...)
		}
		g.Open()
		var first *harness.Response
		released, replayed := 0, 0
		var rest []*harness.Response
		for _, d := range all {
			switch res := d.Wait(t); {
			case res.Status == 429:
				released++
			case res.Get("X-Idempotent-Replay") == "":
				first = res.WantFresh(t, 201)
			default:
				rest = append(rest, res)
			}
		}
		for _, res := range rest {
			res.WantReplayOf(t, first)
			replayed++
		}
		if released != 4 || replayed != len(all)-5 {
			t.Errorf("got %d releases and %d replays, want 4 and %d", released, replayed, len(all)-5)
		}
		if peak.Load() != 1 {
			t.Errorf("got %d concurrent executions, want 1", peak.Load())
		}
		up.WantExecutions(t, 5)
	})
}

// TestWaitersAfterOwnerCrash verifies that if the instance that owns a key crashes, duplicates stop
// waiting when the lease expires.
func TestWaitersAfterOwnerCrash(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, policy := range []string{"hold", "release"} {
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, in_flight: wait, in_flight_wait: 60s, lease: 8s, on_unknown_outcome: ` + policy + `}`}
			owner, other := harness.Start(t, cfg), harness.Start(t, cfg)
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			owner.SendAsync(req)
			g.AwaitArrival(t)
			all := other.StartWaiters(t, 5, req)
			owner.Kill()
			g.Open()
			if policy == "hold" {
				for _, d := range all {
					d.Wait(t).WantRejected(t, 409, "outcome_unknown")
				}
				up.WantExecutions(t, 1)
				continue
			}
			var first *harness.Response
			var rest []*harness.Response
			for _, d := range all {
				if res := d.Wait(t); res.Get("X-Idempotent-Replay") == "" {
					first = res.WantFresh(t, 201)
				} else {
					rest = append(rest, res)
				}
			}
			for _, res := range rest {
				res.WantReplayOf(t, first)
			}
			if len(rest) != 4 {
				t.Errorf("got %d replays, want 4", len(rest))
			}
			up.WantExecutions(t, 2)
			wantWaitResults(t, other, map[string]float64{"took_over": 1, "replayed": 4})
		}
	})
}

// TestWaitersDisconnectOrTimeOut verifies that a disconnected waiter leaves no state behind, and
// that a timed-out waiter is rejected with in_progress.
func TestWaitersDisconnectOrTimeOut(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Text(429, "later")))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WaitingRoute + `
  - {name: impatient, path: /impatient, in_flight: wait, in_flight_wait: 300ms}`})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	var clients []*harness.Conn
	for range 5 {
		c := p.Open(t, req)
		clients = append(clients, c)
	}
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, 5)
	for _, c := range clients {
		c.Close()
	}
	p.AwaitMetrics(t, map[string]float64{`waiting{reason="duplicate",route="payments"}`: 0, `waits_total{reason="duplicate",result="client_gone",route="payments"}`: 5})

	slow := harness.Request{Target: "/impatient", Key: harness.NewKey(), Body: "x"}
	second := p.SendAsync(slow)
	g.AwaitArrival(t)
	res := p.Send(t, slow)
	res.WantRejected(t, 503, "in_progress")
	if res.Get("Retry-After") != "1" || res.Get("X-Should-Retry") != "true" {
		t.Errorf("got\n%s\nwant Retry-After: 1 and X-Should-Retry: true", res)
	}
	p.AwaitMetrics(t, map[string]float64{`waits_total{reason="duplicate",result="timed_out",route="impatient"}`: 1})

	g.Open()
	owner.Wait(t)
	second.Wait(t)
	up.SetHandler(harness.Created)
	p.Send(t, req).WantFresh(t, 201) // none of the disconnected waiters claimed the key
	up.WantExecutions(t, 3)
	wantWaitResults(t, p, nil)
}

// startDrainingWaiter sends req to one instance, where it waits at g, and returns a duplicate that
// waits at another instance, which is shutting down.
func startDrainingWaiter(t *testing.T, cfg harness.Config, req harness.Request, g *harness.Gate) (holder *harness.Proxy, waiter harness.Pending) {
	t.Helper()
	holder, leaving := harness.Start(t, cfg), harness.Start(t, cfg)
	holder.SendAsync(req)
	g.AwaitArrival(t)
	waiter = leaving.StartWaiters(t, 1, req)[0]
	leaving.Terminate()
	leaving.AwaitListenerClosed(t)
	t.Cleanup(leaving.AwaitExit)
	return holder, waiter
}

func TestWaiterGetsItsResultDuringShutdown(t *testing.T) {
	t.Parallel()
	g, req := harness.NewGate(t), harness.Request{Key: harness.NewKey(), Body: "x"}
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	_, waiter := startDrainingWaiter(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Server: "shutdown_grace: 5m"}, req, g)
	g.Open()
	wantFirstExecution(t, waiter.Wait(t))
	up.WantExecutions(t, 1)
}

// The shutdown could cut off an execution that starts so late. The key must stay free for the next
// retry.
func TestWaiterStartsNoExecutionDuringShutdown(t *testing.T) {
	t.Parallel()
	g, req := harness.NewGate(t), harness.Request{Key: harness.NewKey(), Body: "x"}
	up := harness.NewUpstream(t, harness.Gated(g, harness.Text(429, "")))
	holder, waiter := startDrainingWaiter(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Server: "shutdown_grace: 5m"}, req, g)
	up.SetHandler(harness.Created)
	g.Open()
	waiter.Wait(t).WantRejected(t, 503, "in_progress")
	up.WantExecutions(t, 1)
	holder.Send(t, req).WantFresh(t, 201)
}

func TestWaiterStartsNoResendDuringShutdown(t *testing.T) {
	t.Parallel()
	deduplicate := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Idempotency-Operation", r.Header.Get("Idempotency-Operation"))
		harness.Created(w, r)
	}
	up := harness.NewUpstream(t, deduplicate)
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Defaults: "on_unknown_outcome: resend, lease: 9s", Server: "shutdown_grace: 5m"}
	earlier := harness.Start(t, cfg)
	earlier.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	earlier.Stop() // it has stored the evidence that the upstream deduplicates

	g, req := harness.NewGate(t), harness.Request{Key: harness.NewKey(), Body: "x"}
	up.SetHandler(harness.Gated(g, deduplicate))
	holder, waiter := startDrainingWaiter(t, cfg, req, g)
	up.SetHandler(deduplicate)
	holder.Kill()
	waiter.Wait(t).WantRejected(t, 503, "in_progress")
	up.WantBodyExecutions(t, req.Body, 1)
	harness.Start(t, cfg).Send(t, req).WantFresh(t, 201)
}

func TestWaiterOutlastsShutdownGrace(t *testing.T) {
	t.Parallel()
	g, req := harness.NewGate(t), harness.Request{Key: harness.NewKey(), Body: "x"}
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	holder, waiter := startDrainingWaiter(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Server: "shutdown_grace: 1s"}, req, g)
	waiter.Wait(t).WantRejected(t, 503, "in_progress")
	g.Open()
	wantFirstExecution(t, holder.Send(t, req))
	up.WantExecutions(t, 1)
}

// TestWaitersSurviveRedisDisconnect verifies that waiters get the replay even if the connections to
// the store break during the wait.
func TestWaitersSurviveRedisDisconnect(t *testing.T) {
	t.Parallel()
	for name, disrupt := range map[string]func(*testenv.RedisServer){
		"restarted":    func(s *testenv.RedisServer) { s.Kill(); s.Restart() },
		"disconnected": func(s *testenv.RedisServer) { s.Do("client", "kill", "skipme", "yes") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := testenv.StartRedis(t, harness.DurableRedisArgs...)
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
			cfg := harness.Config{Store: harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.WaitingRoute}
			a, b := harness.Start(t, cfg), harness.Start(t, cfg)
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			owner := a.SendAsync(req)
			g.AwaitArrival(t)
			all := append(a.StartWaiters(t, 3, req), b.StartWaiters(t, 3, req)...)
			disrupt(server)
			g.Open()
			first := owner.Wait(t).WantFresh(t, 201)
			for _, d := range all {
				d.Wait(t).WantReplayOf(t, first)
			}
			up.WantExecutions(t, 1)
			wantWaitResults(t, b, map[string]float64{"replayed": 3})

			again := harness.Request{Key: harness.NewKey(), Body: "y"} // new requests work again
			a.SendAndReplay(t, again, 201)
		})
	}
}

// TestWaitersDoNotStarveOtherRequests verifies that waiters don't count toward max_concurrent and
// may use at most half of max_buffered_bytes.
func TestWaitersDoNotStarveOtherRequests(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if len(r.Body) > 1 {
			g.Wait()
		}
		harness.Created(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(strings.ReplaceAll(harness.WaitingRoute, "path: /pay", "path: /pay, max_request_body: 64KiB"), "max_concurrent: 10, max_buffered_bytes: 512KiB")})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 30<<10)}
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	var all []harness.Pending
	// Start the waiters one at a time, because a request counts toward max_concurrent until it
	// starts waiting.
	for range 4 {
		all = append(all, p.StartWaiters(t, 1, req)...)
	}
	// a fifth waiter would exceed a quarter of max_buffered_bytes
	p.Send(t, req).WantRejected(t, 503, "in_progress")
	for range 3 {
		p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
	}
	g.Open()
	first := owner.Wait(t).WantFresh(t, 201)
	for _, d := range all {
		d.Wait(t).WantReplayOf(t, first)
	}
	wantWaitResults(t, p, map[string]float64{"replayed": 4, "queue_full": 1})
	up.WantBodyExecutions(t, req.Body, 1)
}

// TestWaitersReleaseMemory verifies that finished waiters no longer count toward the memory limit
// for waiters. The test runs two rounds of waiters that together would exceed the limit.
func TestWaitersReleaseMemory(t *testing.T) {
	t.Parallel()
	gates := map[byte]*harness.Gate{'a': harness.NewGate(t), 'b': harness.NewGate(t)}
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		harness.Gated(gates[r.Body[0]], harness.Created)(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(strings.ReplaceAll(harness.WaitingRoute, "path: /pay", "path: /pay, max_request_body: 64KiB"), "max_buffered_bytes: 512KiB")})
	var replayed float64
	for letter, g := range gates {
		req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat(string(letter), 30<<10)}
		owner := p.SendAsync(req)
		g.AwaitArrival(t)
		waiters := p.StartWaiters(t, 3, req)
		g.Open()
		first := owner.Wait(t).WantFresh(t, 201)
		for _, d := range waiters {
			d.Wait(t).WantReplayOf(t, first)
			replayed++
		}
		wantWaitResults(t, p, map[string]float64{"replayed": replayed})
	}
}

// TestBodyTimeoutDoesNotLimitWaiting verifies that a request whose body is complete can wait for
// longer than body_timeout.
func TestBodyTimeoutDoesNotLimitWaiting(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 1s", Routes: harness.WaitingRoute + harness.UploadsRoute})
	// The body is large enough that the proxy resets the read deadline while reading it.
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 1000)}
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	waiter := p.StartWaiters(t, 1, req)[0]
	p.AwaitUploadTimeout(t)
	g.Open()
	waiter.Wait(t).WantReplayOf(t, owner.Wait(t).WantFresh(t, 201))
}

func TestWaitersOverHTTP2(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), harness.WaitingRoute)
	client, key := harness.HTTPClients(t)["h2c"], harness.NewKey()
	send := func() <-chan *http.Response {
		response := make(chan *http.Response, 1)
		go func() { response <- p.PostKey(t.Context(), t, client, key, "x") }()
		return response
	}
	owner := send()
	g.AwaitArrival(t)
	waiter := send()
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, 1)
	ctx, cancel := context.WithCancel(t.Context())
	canceledReq, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.Addr+"/pay", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	canceledReq.Header.Set("Idempotency-Key", key)
	errc := make(chan error, 1)
	go func() { _, err := client.Do(canceledReq); errc <- err }()
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, 2)
	cancel()
	if err := harness.Receive(t, "the canceled request to return", errc); err == nil {
		t.Error("canceled request got a response, want an error")
	}
	p.AwaitMetrics(t, map[string]float64{`waiting{reason="duplicate",route="payments"}`: 1, `waits_total{reason="duplicate",result="client_gone",route="payments"}`: 1})
	g.Open()
	if res := harness.Receive(t, "response", owner); res.StatusCode != 201 || res.Header.Get("X-Idempotent-Replay") != "" {
		t.Errorf("original request: got %v, want a fresh 201", res)
	}
	if res := harness.Receive(t, "response", waiter); res.StatusCode != 201 || res.Header.Get("X-Idempotent-Replay") != "true" {
		t.Errorf("waiter: got %v, want a replayed 201", res)
	}
	up.WantExecutions(t, 1)
}

// TestWaitersOnFingerprintKey verifies that a double click executes once even with a short
// deduplication window, and that the key stops counting toward the client's quota when the window
// ends.
func TestWaitersOnFingerprintKey(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, in_flight: wait, in_flight_wait: 60s, lease: 8s, max_live_keys_per_scope: 1, missing_header: derive, key_from: [{fingerprint: 8s}], identity_header: X-Account}`}
	a, b := harness.Start(t, cfg), harness.Start(t, cfg)
	req := harness.Request{Body: "click", Header: harness.AccountHeader()}
	owner := a.SendAsync(req)
	g.AwaitArrival(t)
	all := b.StartWaiters(t, 3, req)
	g.Open()
	first := owner.Wait(t).WantFresh(t, 201)
	for _, d := range all {
		d.Wait(t).WantReplayOf(t, first)
	}
	up.WantExecutions(t, 1)
	harness.Eventually(t, "the key quota to free up", func() bool {
		return b.Send(t, harness.Request{Body: "another", Header: harness.AccountHeader()}).Status == 201
	})
}
