package stores

import (
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// A master takes a record, and dies before its replica has it. With wait_replicas the new master gets it too.
func TestFaultARecordSurvivesAFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	address := testenv.StartShim(t, master.Addr())
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(address.Addr(), harness.StoreTimeout, "wait_replicas: 1"), harness.RawCreated, `  - {name: payments, path: /pay, lease: 2s}`)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	d, g := harness.StartInFlight(t, p, up, req)
	replica.Do("replicaof", "no", "one") // it has the claim, and will not have the record
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	master.Kill()
	address.Redirect(replica.Addr())
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	up.WantKeyExecutions(t, req.Key, 1)
}

// Records that wait for a silent replica of Redis leave connections for replays.
func TestFaultWaitingRecordsLeaveConnections(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	g := harness.NewGate(t)
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(master.Addr(), time.Hour, "wait_replicas: 1", "pool_size: 2"), harness.RawGated(g, harness.RawCreated), harness.PaymentsRoute)
	requests, firsts := make([]harness.Request, 4), make([]harness.Pending, 4)
	for i := range requests {
		requests[i] = harness.Request{Key: harness.NewKey(), Body: "x"}
		firsts[i] = p.SendAsync(requests[i])
		g.AwaitArrival(t)
	}
	replica.Pause()
	g.Open()
	var replays []*harness.Response
	for _, req := range requests {
		replays = append(replays, p.SendUntilFinal(t, req))
	}
	replica.Resume()
	for i, req := range requests {
		replays[i].WantReplayOf(t, firsts[i].Wait(t).WantFresh(t, 201))
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// The server of a store is killed, away, paused, and comes back.

// The server of the store is killed between claim and completion, and starts again with what it has on disk.
// The client gets its response at once, the record is written when it is back.
func TestFaultTheServerIsKilledBetweenClaimAndCompletion(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		conf := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
		p, other := harness.Start(t, conf), harness.Start(t, conf)
		old := harness.Request{Key: harness.NewKey(), Body: "old"}
		recorded := p.SendAndReplay(t, old, 201)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		d, g := harness.StartInFlight(t, p, up, req)
		srv.Kill()
		g.Open()
		first := d.Wait(t).WantFresh(t, 201)
		p.Send(t, req).WantRejected(t, 503, "store_unavailable")
		up.WantKeyExecutions(t, req.Key, 1)
		srv.Restart()
		for _, at := range []*harness.Proxy{other, p} {
			at.SendUntilFinal(t, req).WantReplayOf(t, first)
			at.SendUntilFinal(t, old).WantReplayOf(t, recorded)
		}
		up.WantKeyExecutions(t, req.Key, 1)
		up.WantKeyExecutions(t, old.Key, 1)
		p.AwaitMetricAtLeast(t, `store_failures_total{op="complete"}`, 1)
		p.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="store",route="payments"}`: 0})
		p.AwaitStore() // by itself
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "y"}, 201)
	})
}

// The same, but the server comes back after the lease. What was done is recorded late, or is
// unknown; it is not executed again.
func TestFaultTheServerIsAwayUntilTheLeaseIsOver(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		conf := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		p, other := harness.Start(t, conf), harness.Start(t, conf)
		req := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: "x"}
		d, g := harness.StartInFlight(t, p, up, req)
		srv.Kill()
		killed := time.Now()
		g.Open()
		first := d.Wait(t).WantFresh(t, 201)
		harness.Eventually(t, "over", func() bool { return time.Since(killed) > harness.ShortLease })
		srv.Restart()
		for _, at := range []*harness.Proxy{other, p, other} {
			if res := at.SendUntilFinal(t, req); res.Status == 201 {
				res.WantReplayOf(t, first)
			} else {
				res.WantRejected(t, 409, "outcome_unknown")
			}
		}
		up.WantKeyExecutions(t, req.Key, 1)
	})
}

// The processes of the server are stopped for a while: the kernel accepts, nobody responds.
func TestFaultTheServerIsPaused(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up, p := harness.StartWithRawUpstream(t, s, harness.RawCreated, harness.PaymentsRoute+"\n  - {name: pass, path: /pass, on_store_failure: pass-through}")
		req, next := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		d, g := harness.StartInFlight(t, p, up, req)
		srv.Pause()
		p.Send(t, next).WantRejected(t, 503, "store_unavailable")
		p.Send(t, harness.Request{Target: "/pass", Key: harness.NewKey()}).WantFresh(t, 201)
		g.Open()
		first := d.Wait(t).WantFresh(t, 201)
		up.WantKeyExecutions(t, next.Key, 0)
		srv.Resume()
		p.SendUntilFinal(t, req).WantReplayOf(t, first)
		second := p.SendUntilFinal(t, next)
		if second.Status != 201 {
			t.Errorf("the retry got\n%s", second)
		}
		up.WantKeyExecutions(t, req.Key, 1)
		up.WantKeyExecutions(t, next.Key, 1)
		p.AwaitStore()
	})
}

// A real failover of PostgreSQL: its synchronous standby refuses to write while it is one,
// and has everything when it is promoted.
func TestFaultAFailoverOfPostgres(t *testing.T) {
	t.Parallel()
	primary := testenv.StartPostgres(t)
	standby := harness.StartSyncStandby(t, primary)
	k := testenv.StartShim(t, primary.Addr())
	up, p := harness.StartWithRawUpstream(t, harness.PostgresStoreOn(primary, harness.StoreTimeout).Via(k.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	done, req := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	recorded := p.SendAndReplay(t, done, 201)
	d, g := harness.StartInFlight(t, p, up, req)

	k.Redirect(standby.Addr())
	primary.Kill()
	lost := harness.Request{Key: harness.NewKey(), Body: "z"}
	p.Send(t, lost).WantRejected(t, 503, "store_unavailable")
	p.Send(t, done).WantRejected(t, 503, "store_unavailable") // a standby can't be claimed from
	p.AwaitStoreOutage()
	up.WantKeyExecutions(t, lost.Key, 0)
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	standby.Exec("SELECT pg_promote()")
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, done).WantReplayOf(t, recorded)
	p.SendUntilFinal(t, lost).WantFresh(t, 201)
	p.AwaitStore()
	for _, r := range []harness.Request{done, req, lost} {
		up.WantKeyExecutions(t, r.Key, 1)
	}
}
