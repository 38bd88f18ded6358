package faults

import (
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// These tests spoil the store.

const bothPolicies = `
  - {name: reject, path: /reject}
  - {name: pass, path: /pass, on_store_failure: pass-through}`

func TestTheStoreIsDownAndComesBack(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up, p := harness.StartWithUpstream(t, s, harness.Created, bothPolicies)
		req := harness.Request{Target: "/reject", Key: harness.NewKey(), Body: "x"}
		p.SendAndReplay(t, req, 201)

		srv.Kill()
		req.Key = harness.NewKey()
		p.Send(t, req).WantRejected(t, 503, "store_unavailable")
		up.WantExecutions(t, 1)
		p.AwaitStoreOutage()

		unguarded := harness.Request{Target: "/pass", Key: harness.NewKey(), Body: "passed"}
		p.Send(t, unguarded).WantFresh(t, 201)
		p.Send(t, unguarded).WantFresh(t, 201)
		up.WantBodyExecutions(t, "passed", 2)
		p.AwaitMetrics(t, map[string]float64{`requests_total{outcome="passed_through",route="pass"}`: 2})
		p.AwaitMetricAtLeast(t, `store_failures_total{op="claim"}`, 3)

		srv.Restart()
		harness.Eventually(t, "served again", func() bool { return p.Send(t, req).Status == 201 })
		if got := p.Send(t, req); len(got.Values(harness.ReplayHeader)) != 1 {
			t.Errorf("no replay after the store came back:\n%s", got)
		}
		p.AwaitStore()
		up.WantBodyExecutions(t, "x", 2)
	})
}

func TestTheStoreIsDownAtTheStart(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		srv.Kill()
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: bothPolicies, SkipReadyWait: true})
		req := harness.Request{Target: "/reject", Key: harness.NewKey(), Body: "x"}
		p.Send(t, req).WantRejected(t, 503, "store_unavailable")
		if ready := p.Probe("/readyz"); ready != 503 {
			t.Errorf("readyz %d, want 503", ready)
		}
		up.WantExecutions(t, 0)
		srv.Restart()
		p.AwaitStore()
		p.SendAndReplay(t, req, 201)
		up.WantExecutions(t, 1)
	})
}

// With ready_requires_store off a replica without its store gets requests: it can pass
// those through that no rule guards.
func TestReadyWithoutTheStore(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	harness.Start(t, harness.Config{Store: harness.RedisStoreAt(testenv.FreeAddr(), harness.StoreTimeout), UpstreamURL: up.URL, Admin: "ready_requires_store: false", Routes: bothPolicies})
}

// A full store refuses what is new. It forgets nothing that lives.
func TestAFullMemoryStore(t *testing.T) {
	t.Parallel()
	small := harness.Store{YAML: "type: memory, timeout: 30s, memory: {max_entries: 3}"}
	up, p := harness.StartWithUpstream(t, small, harness.Created, harness.PaymentsRoute)
	requests := make([]harness.Request, 3)
	responses := make([]*harness.Response, 3)
	for i := range requests {
		requests[i] = harness.Request{Key: harness.NewKey(), Body: "x"}
		responses[i] = p.SendAndReplay(t, requests[i], 201)
	}
	for range 5 {
		p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantRejected(t, 503, "store_unavailable")
	}
	for i := range requests {
		p.Send(t, requests[i]).WantReplayOf(t, responses[i])
	}
	up.WantExecutions(t, 3)

	// With a short ttl there is room again, but not before it is over.
	_, p = harness.StartWithUpstream(t, small, harness.Created, `  - {name: payments, path: /pay, ttl: 3s}`)
	began := time.Now()
	for _, req := range requests {
		p.Send(t, req).WantFresh(t, 201)
	}
	harness.Eventually(t, "room again, once something expired", func() bool {
		return p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).Status == 201
	})
	if took := time.Since(began); took < 3*time.Second {
		t.Errorf("there was room after %v", took)
	}
}

// A memory store forgets everything when its process ends.
func TestAMemoryStoreEndsWithItsProcess(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.SendAndReplay(t, req, 201)
	p.Stop()
	p.Relaunch()
	p.SendAndReplay(t, req, 201)
	up.WantExecutions(t, 2)
}

// What Redis forgets of scripts and connections, the proxy knows to make again.
func TestRedisForgetsScriptsAndConnections(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	for i := range 5 {
		server.Do("script", "flush")
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
		server.Do("client", "kill", "type", "normal", "skipme", "yes")
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
		up.WantExecutions(t, 2*i+2)
	}
}
