package stores

import (
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Writes time out, but reads work. If the proxy took the store for silent, completed keys would
// pass through unread.
func TestDeadReplicaRepeatsNoCompletedKey(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t, "--repl-diskless-sync-delay", "0")
	replica, shim := harness.StartRedisReplica(t, master), testenv.StartShim(t, master.Addr())
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, "wait_replicas: 1"), UpstreamURL: up.URL,
		OutageTimeout: "500ms", Routes: `  - {name: payments, path: /pay, on_store_failure: pass-through}`,
	})
	completed := newPayments(50)
	for _, r := range completed {
		p.Send(t, r).WantFresh(t, 201)
	}

	replica.Kill()
	p.AwaitStoreOutage()
	// the write times out, and the outage becomes long
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	shim.DelayReplies(200 * time.Millisecond) // makes the retries overlap
	before := len(up.Requests())
	for _, d := range sendConcurrently(p, completed) {
		if res := d.Wait(t); res.Status != 201 {
			t.Errorf("want a replay, got:\n%s", res)
		}
	}
	if n := len(up.Requests()) - before; n > 0 {
		t.Errorf("%d of %d completed keys ran again", n, len(completed))
	}
}

// A claim commits locally but is never acknowledged. Neither the request nor its retry may wait for
// that claim as if it belonged to a running request.
func TestMissingStandbyLimitsWait(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	requireStandby := func(name string) {
		server.Exec("ALTER SYSTEM SET synchronous_standby_names = '" + name + "'")
		server.Exec("SELECT pg_reload_conf()")
	}
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.PostgresStoreOn(server, harness.DefaultTimeout), UpstreamURL: up.URL,
		OutageTimeout: harness.Impatient, Routes: `  - {name: payments, path: /pay, in_flight: wait, in_flight_wait: 4m, lease: 4m}`,
	})

	requireStandby("missing")
	var req harness.Request
	var res *harness.Response
	harness.Eventually(t, "the setting to take effect", func() bool {
		req = harness.Request{Key: harness.NewKey(), Body: harness.Unique("order")}
		res = p.Send(t, req)
		return res.Status != 201
	})
	for _, res := range []*harness.Response{res, p.Send(t, req)} {
		res.WantRejected(t, 503, "store_unavailable")
		res.WantRetryHeaders(t, "store_unavailable")
	}
	up.WantBodyExecutions(t, req.Body, 0)

	requireStandby("")
	first := p.SendUntilFinal(t, req).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	up.WantBodyExecutions(t, req.Body, 1)
}

// A read-only Redis rejects each claim within milliseconds. The requests must wait for the store,
// which outage_timeout limits, and not also for turns in the backlog.
func TestReadOnlyRedisLimitsWait(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.Created, harness.PaymentsRoute)
	completed := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, completed).WantFresh(t, 201)

	server.Do("REPLICAOF", "127.0.0.1", testenv.FreePort())
	payments := newPayments(60)
	var pending []harness.Pending
	for _, r := range payments {
		time.Sleep(50 * time.Millisecond)
		pending = append(pending, p.SendAsync(r))
	}
	p.Send(t, completed).WantReplayOf(t, first)
	wantUnavailable(t, pending)
	p.AwaitInFlight(t, 0)
	if forStore, forTurn := p.Waits(t, "store"), p.Waits(t, "backlog"); forStore == 0 || forTurn > 0 {
		t.Errorf("%v requests waited for the store and %v for a turn, want only waits for the store", forStore, forTurn)
	}

	server.Do("REPLICAOF", "NO", "ONE")
	p.SendUntilFinal(t, payments[0]).WantFresh(t, 201)
	up.WantExecutions(t, 2)
}
