package keys

import (
	"net/http"
	"strconv"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests the key quota, max_live_keys_per_scope.

// wantTooManyKeys checks that r is a too_many_keys rejection and returns its retry delay.
func wantTooManyKeys(t *testing.T, r *harness.Response) time.Duration {
	t.Helper()
	r.WantRejected(t, 429, "too_many_keys")
	seconds, err := strconv.Atoi(r.Get("Retry-After"))
	if err != nil || seconds < 1 || seconds > 60 {
		t.Errorf("got Retry-After %q, want 1 to 60 seconds", r.Get("Retry-After"))
	}
	ms, err := strconv.Atoi(r.Get("retry-after-ms"))
	if err != nil || ms < 1000 || ms > 60_000 || ms/1000 != seconds {
		t.Errorf("got retry-after-ms %q, want it to match Retry-After %q", r.Get("retry-after-ms"), r.Get("Retry-After"))
	}
	if got := r.Get("x-should-retry"); got != "true" {
		t.Errorf("got x-should-retry %q, want true", got)
	}
	return time.Duration(ms) * time.Millisecond
}

func TestQuotaRejectsNewKeys(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if string(r.Body) == "held" {
			g.Wait()
		}
		harness.Created(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, identity_header: X-Account, max_live_keys_per_scope: 3}`})
	alice, bob := []string{"X-Account: alice"}, []string{"X-Account: bob"}

	req := harness.Request{Key: harness.NewKey(), Body: "1", Header: alice}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "2", Header: alice}).WantFresh(t, 201)
	held := harness.Request{Key: harness.NewKey(), Body: "held", Header: alice}
	running := p.SendAsync(held)
	g.AwaitArrival(t)

	excess := harness.Request{Key: harness.NewKey(), Body: "4", Header: alice}
	wantTooManyKeys(t, p.Send(t, excess))
	wantTooManyKeys(t, p.Send(t, excess)) // the first rejection didn't claim the key
	wantTooManyKeys(t, p.Send(t, harness.Request{Key: harness.NewKey(), Body: "5", Header: alice}))
	up.WantExecutions(t, 3)

	p.Send(t, req).WantReplayOf(t, first)
	p.Send(t, held).WantRejected(t, 409, "in_progress")
	other := req
	other.Body = `{"amount":2}`
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	p.Send(t, harness.Request{Key: req.Key, Body: "1", Header: bob}).WantFresh(t, 201)

	g.Open()
	response := running.Wait(t).WantFresh(t, 201)
	p.Send(t, held).WantReplayOf(t, response)
	wantTooManyKeys(t, p.Send(t, excess))
	up.WantExecutions(t, 4)
	p.AwaitMetrics(t, map[string]float64{`rejects_total{reason="too_many_keys",route="payments"}`: 4})
}

// TestQuotaExcludesExpiredAndReleasedKeys verifies that a key stops counting toward the quota when
// it expires or is released.
func TestQuotaExcludesExpiredAndReleasedKeys(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			if string(r.Body) == "busy" {
				w.WriteHeader(http.StatusTooManyRequests)
				return
			}
			harness.Created(w, r)
		})
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: `
  - {name: freed, path: /freed, max_live_keys_per_scope: 1, scope_by_route: true}
  - {name: brief, path: /brief, max_live_keys_per_scope: 2, scope_by_route: true, ttl: 5s, lease: 2s}`})
		for range 3 {
			p.Send(t, harness.Request{Target: "/freed", Key: harness.NewKey(), Body: "busy"}).WantFresh(t, 429)
		}
		p.SendAndReplay(t, harness.Request{Target: "/freed", Key: harness.NewKey()}, 201)
		wantTooManyKeys(t, p.Send(t, harness.Request{Target: "/freed", Key: harness.NewKey()}))

		start := time.Now()
		for range 2 {
			p.Send(t, harness.Request{Target: "/brief", Key: harness.NewKey()}).WantFresh(t, 201)
		}
		next := harness.Request{Target: "/brief", Key: harness.NewKey()}
		// on a slow machine, the TTL may already have elapsed
		if res := p.Send(t, next); res.Status != 201 {
			if wait := wantTooManyKeys(t, res); wait > 5*time.Second*65/64 {
				t.Errorf("got retry delay %v, want at most about the 5s TTL", wait)
			}
		}
		harness.Eventually(t, "the key quota to free up", func() bool { return p.Send(t, next).Status == 201 })
		if elapsed := time.Since(start); elapsed < 5*time.Second {
			t.Errorf("quota freed up after %v, want at least 5s", elapsed)
		}
	})
}

// TestQuotaIsSeparateInObserveMode verifies that observed and enforced keys in the same scope count
// toward separate quotas.
func TestQuotaIsSeparateInObserveMode(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: payments, path: /pay, max_live_keys_per_scope: 1, mode: observe}
  - {name: orders, path: /orders, max_live_keys_per_scope: 1}`)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.AwaitObserved(t, "executed", 1)
	p.Send(t, harness.Request{Target: "/orders", Key: harness.NewKey()}).WantFresh(t, 201)
	wantTooManyKeys(t, p.Send(t, harness.Request{Target: "/orders", Key: harness.NewKey()}))
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.AwaitObserved(t, "too_many_keys", 1)
}

func TestQuotaWithConcurrentRequests(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		const clients, limit = 50, 10
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Created), `  - {name: payments, path: /pay, tenant_header: X-Tenant, max_live_keys_per_scope: 10}`)
		var all []harness.Pending
		for range clients {
			all = append(all, p.SendAsync(harness.Request{Key: harness.NewKey(), Header: []string{"X-Tenant: acme"}}))
		}
		for range limit {
			g.AwaitArrival(t)
		}
		harness.Eventually(t, "the excess requests to be rejected", func() bool {
			return p.Metric(t, `idemproxy_rejects_total{reason="too_many_keys",route="payments"}`) == clients-limit
		})
		g.Open()
		fresh := 0
		for _, one := range all {
			if res := one.Wait(t); res.Status == 201 {
				fresh++
			} else {
				wantTooManyKeys(t, res)
			}
		}
		if fresh != limit {
			t.Errorf("got %d executions, want %d", fresh, limit)
		}
		up.WantExecutions(t, limit)
	})
}

// TestQuotaAcrossInstances verifies that instances share the quota. If an instance crashes, its
// in-progress keys have an unknown outcome and still count toward the quota.
func TestQuotaAcrossInstances(t *testing.T) {
	t.Parallel()
	s := harness.RedisStore(t)
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, max_live_keys_per_scope: 2, lease: 2s}`}
	a, b := harness.Start(t, cfg), harness.Start(t, cfg)
	lost := harness.Request{Key: harness.NewKey()}
	a.SendAsync(lost)
	g.AwaitArrival(t)
	second := b.SendAsync(harness.Request{Key: harness.NewKey()})
	g.AwaitArrival(t)
	wantTooManyKeys(t, b.Send(t, harness.Request{Key: harness.NewKey()}))
	a.Kill()
	g.Open()
	second.Wait(t).WantFresh(t, 201)
	harness.Eventually(t, "the lease to expire", func() bool { return b.Send(t, lost).Get("x-should-retry") == "false" })
	b.Send(t, lost).WantRejected(t, 409, "outcome_unknown")
	wantTooManyKeys(t, b.Send(t, harness.Request{Key: harness.NewKey()}))
}

func TestQuotaExcludesResolvedAndPurgedKeys(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.DropConnection())
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Defaults: "max_live_keys_per_scope: 1"})
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	up.SetHandler(harness.Created)
	harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, p.ListKeys(t, "state=unknown")[0], ""), 200, "")
	p.SendAndReplay(t, req, 201)
	p.PurgeKeys(t, "state=completed")
	p.SendAndReplay(t, req, 201)
	wantTooManyKeys(t, p.Send(t, harness.Request{Key: harness.NewKey()}))
	up.WantExecutions(t, 3)
}
