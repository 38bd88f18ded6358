package stores

import (
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestRecordSurvivesRedisFailover kills a master that has stored a record but not replicated it.
// With wait_replicas, the proxy writes the record to the new master.
func TestRecordSurvivesRedisFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	shim := testenv.StartShim(t, master.Addr())
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, "wait_replicas: 1"), harness.RawCreated, `  - {name: payments, path: /pay, lease: 2s}`)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	d, g := harness.StartInFlight(t, p, up, req)
	replica.Do("replicaof", "no", "one") // the replica has the claim, but will miss the record
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	master.Kill()
	shim.Redirect(replica.Addr())
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	up.WantKeyExecutions(t, req.Key, 1)
}

// TestReleaseSurvivesRedisFailover kills a master that has released a key but not replicated the
// release. The proxy must repeat the release on the new master.
func TestReleaseSurvivesRedisFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	shim, g := testenv.StartShim(t, master.Addr()), harness.NewGate(t)
	busy := harness.RawGated(g, harness.RawResponse("HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"))
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, "wait_replicas: 1"), busy, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.SendAsync(req)
	g.AwaitArrival(t)
	replica.Do("replicaof", "no", "one") // the replica has the claim, but will miss the release
	g.Open()
	first.Wait(t).WantFresh(t, 429)
	failOver(t, shim, master, replica)
	up.SetHandler(harness.RawCreated)
	p.SendUntilFinal(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 2) // one execution that returned 429, and the retry
}

// TestRollbackSurvivesRedisFailover promotes a replica that received a claim, but neither
// acknowledged the claim nor received its rollback.
func TestRollbackSurvivesRedisFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	claim := regexp.MustCompile(claimCommand)
	wait := regexp.MustCompile(`(?s)[\w-]{43}\r\n.*\$4\r\nwait`)
	var claimed atomic.Bool
	shim := testenv.NewShim(master.Addr())
	detach := sync.OnceFunc(func() {
		conn := master.Client().Conn() // WAIT covers only writes made on the same connection
		defer conn.Close()
		conn.Set(t.Context(), "sync", "x", 0)
		conn.Wait(t.Context(), 1, time.Second)
		replica.Client().SlaveOf(t.Context(), "no", "one")
	})
	shim.OnRequest = func(request []byte) bool {
		if claim.Match(request) {
			claimed.Store(true)
		} else if claimed.Load() && wait.Match(request) {
			detach()
		}
		return true
	}
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shim.Close)
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, "wait_replicas: 1"), harness.RawCreated, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantRejected(t, 503, "store_unavailable")
	failOver(t, shim, master, replica)
	p.SendUntilFinal(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 1)
}

// failOver kills the master, gives the promoted server a replica of its own, and points shim at it.
func failOver(t *testing.T, shim *testenv.Shim, master, promoted *testenv.RedisServer) {
	t.Helper()
	master.Kill()
	harness.StartRedisReplica(t, promoted)
	shim.Redirect(promoted.Addr())
}

// TestReplicaWaitsDoNotExhaustPool verifies that connections remain available for replays while
// record writes are waiting for an unresponsive Redis replica.
func TestReplicaWaitsDoNotExhaustPool(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	g := harness.NewGate(t)
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(master.Addr(), time.Hour, "wait_replicas: 1", "pool_size: 2"), harness.RawGated(g, harness.RawCreated), harness.PaymentsRoute)
	requests, originals := make([]harness.Request, 4), make([]harness.Pending, 4)
	for i := range requests {
		requests[i] = harness.Request{Key: harness.NewKey(), Body: "x"}
		originals[i] = p.SendAsync(requests[i])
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
		replays[i].WantReplayOf(t, originals[i].Wait(t).WantFresh(t, 201))
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// TestStoreCrashBeforeCompletion kills the store server while a request is in flight and restarts
// it from its data on disk. The client gets its response during the outage, and the response is
// recorded afterward.
func TestStoreCrashBeforeCompletion(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
		p, other := harness.Start(t, cfg), harness.Start(t, cfg)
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
		for _, instance := range []*harness.Proxy{other, p} {
			instance.SendUntilFinal(t, req).WantReplayOf(t, first)
			instance.SendUntilFinal(t, old).WantReplayOf(t, recorded)
		}
		up.WantKeyExecutions(t, req.Key, 1)
		up.WantKeyExecutions(t, old.Key, 1)
		p.AwaitMetricAtLeast(t, `store_failures_total{op="complete"}`, 1)
		p.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="store",route="payments"}`: 0})
		p.AwaitStore() // the proxy recovers without a restart
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "y"}, 201)
	})
}

// TestStoreOutageOutlastsLease is like TestStoreCrashBeforeCompletion, but the server restarts
// after the lease has expired. A retry gets either a replay or outcome_unknown and is never
// executed.
func TestStoreOutageOutlastsLease(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		p, other := harness.Start(t, cfg), harness.Start(t, cfg)
		req := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: "x"}
		d, g := harness.StartInFlight(t, p, up, req)
		srv.Kill()
		killed := time.Now()
		g.Open()
		first := d.Wait(t).WantFresh(t, 201)
		harness.Eventually(t, "the lease has expired", func() bool { return time.Since(killed) > harness.ShortLease })
		srv.Restart()
		for _, instance := range []*harness.Proxy{other, p, other} {
			if res := instance.SendUntilFinal(t, req); res.Status == 201 {
				res.WantReplayOf(t, first)
			} else {
				res.WantRejected(t, 409, "outcome_unknown")
			}
		}
		up.WantKeyExecutions(t, req.Key, 1)
	})
}

// TestStoreServerIsPaused suspends the server's processes, so that the kernel still accepts
// connections but commands get no reply.
func TestStoreServerIsPaused(t *testing.T) {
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
			t.Errorf("retry: got\n%s\nwant status 201", second)
		}
		up.WantKeyExecutions(t, req.Key, 1)
		up.WantKeyExecutions(t, next.Key, 1)
		p.AwaitStore()
	})
}

// TestPostgresFailover fails over to a synchronous standby. The standby rejects writes until it is
// promoted. After the promotion, it must have every claim and record.
func TestPostgresFailover(t *testing.T) {
	t.Parallel()
	primary := testenv.StartPostgres(t)
	standby := harness.StartSyncStandby(t, primary)
	shim := testenv.StartShim(t, primary.Addr())
	up, p := harness.StartWithRawUpstream(t, harness.PostgresStoreOn(primary, harness.StoreTimeout).Via(shim.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	done, req := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	recorded := p.SendAndReplay(t, done, 201)
	d, g := harness.StartInFlight(t, p, up, req)

	shim.Redirect(standby.Addr())
	primary.Kill()
	rejected := harness.Request{Key: harness.NewKey(), Body: "z"}
	p.Send(t, rejected).WantRejected(t, 503, "store_unavailable")
	// A standby rejects the claim with which a replay starts, unless a pending rollback makes the
	// proxy read first.
	if res := p.Send(t, done); res.Status != 503 {
		res.WantReplayOf(t, recorded)
	}
	p.AwaitStoreOutage()
	up.WantKeyExecutions(t, rejected.Key, 0)
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	standby.Exec("SELECT pg_promote()")
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, done).WantReplayOf(t, recorded)
	p.SendUntilFinal(t, rejected).WantFresh(t, 201)
	p.AwaitStore()
	for _, r := range []harness.Request{done, req, rejected} {
		up.WantKeyExecutions(t, r.Key, 1)
	}
}
