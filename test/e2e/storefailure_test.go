package e2e

import (
	"testing"
	"time"
)

// These tests spoil the store.

const bothPolicies = `
  - {name: reject, path: /reject}
  - {name: pass, path: /pass, on_store_failure: pass-through}`

func TestTheStoreIsDownAndComesBack(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		up, p := startBoth(t, s, created, bothPolicies)
		req := request{target: "/reject", key: newKey(), body: "x"}
		p.twice(t, req, 201)

		srv.kill()
		req.key = newKey()
		p.send(t, req).refused(t, 503, "store_unavailable")
		up.saw(t, 1)
		p.reportsStoreOutage()

		unguarded := request{target: "/pass", key: newKey(), body: "passed"}
		p.send(t, unguarded).fresh(t, 201)
		p.send(t, unguarded).fresh(t, 201)
		up.executed(t, "passed", 2)
		p.counted(t, map[string]float64{`requests_total{outcome="passed_through",route="pass"}`: 2})
		p.grew(t, `store_failures_total{op="claim"}`, 3)

		srv.start()
		eventually(t, "served again", func() bool { return p.send(t, req).status == 201 })
		if got := p.send(t, req); len(got.values(replayHeader)) != 1 {
			t.Errorf("no replay after the store came back:\n%s", got)
		}
		p.waitStore()
		up.executed(t, "x", 2)
	})
}

func TestTheStoreIsDownAtTheStart(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		srv.kill()
		up := newUpstream(t, created)
		p := start(t, setup{store: s, upstream: up.url, routes: bothPolicies, unready: true})
		req := request{target: "/reject", key: newKey(), body: "x"}
		p.send(t, req).refused(t, 503, "store_unavailable")
		if ready := p.probe("/readyz"); ready != 503 {
			t.Errorf("readyz %d, want 503", ready)
		}
		up.saw(t, 0)
		srv.start()
		p.waitStore()
		p.twice(t, req, 201)
		up.saw(t, 1)
	})
}

// With ready_requires_store off a replica without its store gets requests: it can pass
// those through that no rule guards.
func TestReadyWithoutTheStore(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	start(t, setup{store: redisVia(local(freePort()), storeTimeout), upstream: up.url, admin: "ready_requires_store: false", routes: bothPolicies})
}

// A full store refuses what is new. It forgets nothing that lives.
func TestAFullMemoryStore(t *testing.T) {
	t.Parallel()
	small := storage{yaml: "type: memory, timeout: 30s, memory: {max_entries: 3}"}
	up, p := startBoth(t, small, created, payments)
	requests := make([]request, 3)
	responses := make([]*response, 3)
	for i := range requests {
		requests[i] = request{key: newKey(), body: "x"}
		responses[i] = p.twice(t, requests[i], 201)
	}
	for range 5 {
		p.send(t, request{key: newKey(), body: "x"}).refused(t, 503, "store_unavailable")
	}
	for i := range requests {
		p.send(t, requests[i]).replays(t, responses[i])
	}
	up.saw(t, 3)

	// With a short ttl there is room again, but not before it is over.
	_, p = startBoth(t, small, created, `  - {name: payments, path: /pay, ttl: 3s}`)
	began := time.Now()
	for _, req := range requests {
		p.send(t, req).fresh(t, 201)
	}
	eventually(t, "room again, once something expired", func() bool {
		return p.send(t, request{key: newKey(), body: "x"}).status == 201
	})
	if took := time.Since(began); took < 3*time.Second {
		t.Errorf("there was room after %v", took)
	}
}

// A memory store forgets everything when its process ends.
func TestAMemoryStoreEndsWithItsProcess(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, payments)
	req := request{key: newKey(), body: "x"}
	p.twice(t, req, 201)
	p.stop()
	p.again()
	p.twice(t, req, 201)
	up.saw(t, 2)
}

// What Redis forgets of scripts and connections, the proxy knows to make again.
func TestRedisForgetsScriptsAndConnections(t *testing.T) {
	t.Parallel()
	server := startProcess(t)
	up := newUpstream(t, created)
	p := start(t, setup{store: redisVia(server.addr(), storeTimeout), upstream: up.url, routes: payments})
	for i := range 5 {
		server.do("script", "flush")
		p.twice(t, request{key: newKey(), body: "x"}, 201)
		server.do("client", "kill", "type", "normal", "skipme", "yes")
		p.twice(t, request{key: newKey(), body: "x"}, 201)
		up.saw(t, 2*i+2)
	}
}
