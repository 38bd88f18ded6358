package lifecycle

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// These tests have rules with in_flight: wait.

// wantWaited checks how many waits ended in this way, and that nobody waits any more.
func wantWaited(t *testing.T, p *harness.Proxy, results map[string]float64) {
	t.Helper()
	want := map[string]float64{`waiting{route="payments"}`: 0, "buffered_bytes": 0}
	for result, n := range results {
		want[`waits_total{result="`+result+`",route="payments"}`] = n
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
		reused, strange := p.StartWaiters(t, 1, other), p.StartWaiters(t, 1, foreign)
		g.Open()
		first := owner.Wait(t).WantFresh(t, 201)
		for _, d := range same {
			d.Wait(t).WantReplayOf(t, first)
		}
		reused[0].Wait(t).WantRejected(t, 422, "key_reuse")
		strange[0].Wait(t).WantRejected(t, 409, "replay_scope")
		up.WantExecutions(t, 1)
		wantWaited(t, p, map[string]float64{"replayed": 5, "rejected": 2})
		p.AwaitLog(t, `"outcome":"replayed"`, `"waited":`)
		p.Send(t, req).WantReplayOf(t, first)
	})
}

func TestWaitersAtAnotherReplica(t *testing.T) {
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
		wantWaited(t, b, map[string]float64{"replayed": 10})
		wantWaited(t, a, map[string]float64{"replayed": 3})
	})
}

// However many wait for one key, other keys are served.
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
		wantWaited(t, p, map[string]float64{"replayed": waiters})
	})
}

// A key that is freed goes to one who waits, as often as it is freed.
func TestAFreedKeyIsTakenOverByOneWaiter(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		var running, most atomic.Int32
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			if n := running.Add(1); n > most.Load() {
				most.Store(n)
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
		replicas := []*harness.Proxy{harness.Start(t, cfg)}
		if s.Shared {
			replicas = append(replicas, harness.Start(t, cfg))
		}
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		all := []harness.Pending{replicas[0].SendAsync(req)}
		g.AwaitArrival(t)
		for _, p := range replicas {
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
			t.Errorf("%d released, %d replayed of %d", released, replayed, len(all))
		}
		if most.Load() != 1 {
			t.Errorf("%d executions at once", most.Load())
		}
		up.WantExecutions(t, 5)
	})
}

// An owner that dies is not waited for beyond its lease.
func TestWaitersOfAnOwnerThatDies(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, policy := range []string{"hold", "release"} {
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, in_flight: wait, wait_timeout: 60s, lease: 8s, on_unknown_outcome: ` + policy + `}`}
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
				t.Errorf("%d replays", len(rest))
			}
			up.WantExecutions(t, 2)
			wantWaited(t, other, map[string]float64{"took_over": 1, "replayed": 4})
		}
	})
}

// Who leaves leaves nothing; who waits too long is refused as without waiting.
func TestWaitersThatLeave(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Text(429, "later")))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WaitingRoute + `
  - {name: impatient, path: /impatient, in_flight: wait, wait_timeout: 300ms}`})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	var clients []*harness.Conn
	for range 5 {
		c := p.Open(t, req)
		clients = append(clients, c)
	}
	p.AwaitMetricAtLeast(t, `waiting{route="payments"}`, 5)
	for _, c := range clients {
		c.Close()
	}
	p.AwaitMetrics(t, map[string]float64{`waiting{route="payments"}`: 0, `waits_total{result="client_gone",route="payments"}`: 5})

	slow := harness.Request{Target: "/impatient", Key: harness.NewKey(), Body: "x"}
	second := p.SendAsync(slow)
	g.AwaitArrival(t)
	res := p.Send(t, slow)
	res.WantRejected(t, 409, "in_progress")
	if res.Get("Retry-After") != "1" || res.Get("X-Should-Retry") != "true" {
		t.Errorf("no word about retrying:\n%s", res)
	}
	p.AwaitMetrics(t, map[string]float64{`waits_total{result="timed_out",route="impatient"}`: 1})

	g.Open()
	owner.Wait(t)
	second.Wait(t)
	up.SetHandler(harness.Created)
	p.Send(t, req).WantFresh(t, 201) // nobody who left has claimed it
	up.WantExecutions(t, 3)
	wantWaited(t, p, nil)
}

// A proxy that ends sends those who wait to another at once, and ends what it executes.
func TestTerminationEndsWaiting(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Server: "shutdown_grace: 15s"})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	all := p.StartWaiters(t, 5, req)
	p.Terminate()
	for _, d := range all {
		d.Wait(t).WantRejected(t, 409, "in_progress")
	}
	g.Open()
	owner.Wait(t).WantFresh(t, 201)
	p.AwaitExit()
}

// The connections to the store may break meanwhile.
func TestWaitersSurviveTheirRedis(t *testing.T) {
	t.Parallel()
	for name, trouble := range map[string]func(*testenv.RedisServer){
		"restarted":   func(s *testenv.RedisServer) { s.Kill(); s.Restart() },
		"connections": func(s *testenv.RedisServer) { s.Do("client", "kill", "skipme", "yes") },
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
			trouble(server)
			g.Open()
			first := owner.Wait(t).WantFresh(t, 201)
			for _, d := range all {
				d.Wait(t).WantReplayOf(t, first)
			}
			up.WantExecutions(t, 1)
			wantWaited(t, b, map[string]float64{"replayed": 3})

			again := harness.Request{Key: harness.NewKey(), Body: "y"} // and then all is as it was
			a.SendAndReplay(t, again, 201)
		})
	}
}

// Those who wait take no room from those who are served, and not too much of their own.
func TestWaitersLeaveRoom(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if len(r.Body) > 1 {
			g.Wait()
		}
		harness.Created(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(strings.ReplaceAll(harness.WaitingRoute, "path: /pay", "path: /pay, max_request_body: 64KiB"), "max_concurrent: 5, max_buffered_bytes: 256KiB")})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 30<<10)}
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	var all []harness.Pending
	for range 4 { // one after the other: until it waits, each counts as being served
		all = append(all, p.StartWaiters(t, 1, req)...)
	}
	p.Send(t, req).WantRejected(t, 409, "in_progress") // five bodies are more than half of the memory
	for range 3 {
		p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
	}
	g.Open()
	first := owner.Wait(t).WantFresh(t, 201)
	for _, d := range all {
		d.Wait(t).WantReplayOf(t, first)
	}
	wantWaited(t, p, map[string]float64{"replayed": 4, "queue_full": 1})
	up.WantBodyExecutions(t, req.Body, 1)
}

// Who has waited counts no longer: together these bodies are more than half of the memory.
func TestWaitersGiveTheirRoomBack(t *testing.T) {
	t.Parallel()
	gates := map[byte]*harness.Gate{'a': harness.NewGate(t), 'b': harness.NewGate(t)}
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		harness.Gated(gates[r.Body[0]], harness.Created)(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(strings.ReplaceAll(harness.WaitingRoute, "path: /pay", "path: /pay, max_request_body: 64KiB"), "max_buffered_bytes: 256KiB")})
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
		wantWaited(t, p, map[string]float64{"replayed": replayed})
	}
}

// Who has sent its body may wait for longer than a body may take.
func TestWaitersHaveSentTheirBody(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 1s", Routes: harness.WaitingRoute + harness.UploadsRoute})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 1000)} // its last part renews the time for the next
	owner := p.SendAsync(req)
	g.AwaitArrival(t)
	waiter := p.StartWaiters(t, 1, req)[0]
	p.AwaitUploadTimeout(t)
	g.Open()
	waiter.Wait(t).WantReplayOf(t, owner.Wait(t).WantFresh(t, 201))
}

// Over HTTP/2, too.
func TestWaitersOverHTTP2(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), harness.WaitingRoute)
	client, key := harness.HTTPClients(t)["h2c"], harness.NewKey()
	ask := func() <-chan *http.Response {
		response := make(chan *http.Response, 1)
		go func() { response <- p.PostKey(t.Context(), t, client, key, "x") }()
		return response
	}
	owner := ask()
	g.AwaitArrival(t)
	waiter := ask()
	p.AwaitMetricAtLeast(t, `waiting{route="payments"}`, 1)
	ctx, leave := context.WithCancel(t.Context())
	gone, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.Addr+"/pay", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	gone.Header.Set("Idempotency-Key", key)
	left := make(chan error, 1)
	go func() { _, err := client.Do(gone); left <- err }()
	p.AwaitMetricAtLeast(t, `waiting{route="payments"}`, 2)
	leave()
	if err := harness.Receive(t, "end of the client that left", left); err == nil {
		t.Error("who left got a response")
	}
	p.AwaitMetrics(t, map[string]float64{`waiting{route="payments"}`: 1, `waits_total{result="client_gone",route="payments"}`: 1})
	g.Open()
	if res := harness.Receive(t, "response", owner); res.StatusCode != 201 || res.Header.Get("X-Idempotent-Replay") != "" {
		t.Errorf("the first response: %v", res)
	}
	if res := harness.Receive(t, "response", waiter); res.StatusCode != 201 || res.Header.Get("X-Idempotent-Replay") != "true" {
		t.Errorf("the response to who waited: %v", res)
	}
	up.WantExecutions(t, 1)
}

// A double click is executed once however short its window is, and the window takes its place
// among the client's keys no longer.
func TestWaitersForAWindow(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, in_flight: wait, wait_timeout: 60s, lease: 8s, max_live_keys_per_scope: 1, missing_header: derive, key_from: [{fingerprint: 8s}], identity_header: X-Account}`}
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
		harness.Eventually(t, "room", func() bool {
			return b.Send(t, harness.Request{Body: "another", Header: harness.AccountHeader()}).Status == 201
		})
	})
}
