package e2e

import (
	"testing"
	"time"
)

// The server of a store is killed, away, paused, and comes back.

// The server of the store is killed between claim and completion, and starts again with what it has on disk.
// The client gets its response at once, the record is written when it is back.
func TestFaultTheServerIsKilledBetweenClaimAndCompletion(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		up := newWireUpstream(t, created201)
		conf := setup{store: s, upstream: up.url, routes: payments}
		p, other := start(t, conf), start(t, conf)
		old := request{key: newKey(), body: "old"}
		recorded := p.twice(t, old, 201)
		req := request{key: newKey(), body: "x"}
		d, g := running(t, p, up, req)
		srv.kill()
		g.open()
		first := d.wait(t).fresh(t, 201)
		p.send(t, req).refused(t, 503, "store_unavailable")
		up.ran(t, req.key, 1)
		srv.start()
		for _, at := range []*proxy{other, p} {
			at.settled(t, req).replays(t, first)
			at.settled(t, old).replays(t, recorded)
		}
		up.ran(t, req.key, 1)
		up.ran(t, old.key, 1)
		p.grew(t, `store_failures_total{op="complete"}`, 1)
		p.counted(t, map[string]float64{`unknown_outcomes_total{cause="store",route="payments"}`: 0})
		p.waitStore() // by itself
		p.twice(t, request{key: newKey(), body: "y"}, 201)
	})
}

// The same, but the server comes back after the lease. What was done is recorded late, or is
// unknown; it is not executed again.
func TestFaultTheServerIsAwayUntilTheLeaseIsOver(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		up := newWireUpstream(t, created201)
		conf := setup{store: s, upstream: up.url, routes: bothOutcomes(brief)}
		p, other := start(t, conf), start(t, conf)
		req := request{target: "/hold", key: newKey(), body: "x"}
		d, g := running(t, p, up, req)
		srv.kill()
		killed := time.Now()
		g.open()
		first := d.wait(t).fresh(t, 201)
		eventually(t, "over", func() bool { return time.Since(killed) > brief })
		srv.start()
		for _, at := range []*proxy{other, p, other} {
			if res := at.settled(t, req); res.status == 201 {
				res.replays(t, first)
			} else {
				res.refused(t, 409, "outcome_unknown")
			}
		}
		up.ran(t, req.key, 1)
	})
}

// The processes of the server are stopped for a while: the kernel accepts, nobody responds.
func TestFaultTheServerIsPaused(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		up, p := startWire(t, s, created201, payments+"\n  - {name: pass, path: /pass, on_store_failure: pass-through}")
		req, next := request{key: newKey(), body: "x"}, request{key: newKey(), body: "y"}
		p.twice(t, request{key: newKey()}, 201)
		d, g := running(t, p, up, req)
		srv.pause()
		p.send(t, next).refused(t, 503, "store_unavailable")
		p.send(t, request{target: "/pass", key: newKey()}).fresh(t, 201)
		g.open()
		first := d.wait(t).fresh(t, 201)
		up.ran(t, next.key, 0)
		srv.resume()
		p.settled(t, req).replays(t, first)
		second := p.settled(t, next)
		if second.status != 201 {
			t.Errorf("the retry got\n%s", second)
		}
		up.ran(t, req.key, 1)
		up.ran(t, next.key, 1)
		p.waitStore()
	})
}

// A real failover of PostgreSQL: its synchronous standby refuses to write while it is one,
// and has everything when it is promoted.
func TestFaultAFailoverOfPostgres(t *testing.T) {
	t.Parallel()
	primary := startPostgresProcess(t)
	standby := standbyOf(t, primary)
	k := newShim(t, primary.addr())
	up, p := startWire(t, postgresVia(primary, storeTimeout).via(k.addr, storeTimeout), created201, payments)
	done, req := request{key: newKey(), body: "x"}, request{key: newKey(), body: "y"}
	recorded := p.twice(t, done, 201)
	d, g := running(t, p, up, req)

	k.redirect(standby.addr())
	primary.kill()
	lost := request{key: newKey(), body: "z"}
	p.send(t, lost).refused(t, 503, "store_unavailable")
	p.send(t, done).refused(t, 503, "store_unavailable") // a standby can't be claimed from
	p.reportsStoreOutage()
	up.ran(t, lost.key, 0)
	g.open()
	first := d.wait(t).fresh(t, 201)
	standby.exec(t, "SELECT pg_promote()")
	p.settled(t, req).replays(t, first)
	p.settled(t, done).replays(t, recorded)
	p.settled(t, lost).fresh(t, 201)
	p.waitStore()
	for _, r := range []request{done, req, lost} {
		up.ran(t, r.key, 1)
	}
}
