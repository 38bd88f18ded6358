package stores

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests that the proxy neither hinders a store's recovery nor misses it.

// sharedRetries returns a generous limit for the calls that a failing store gets from the shared
// retries and from the proxy's background tasks.
func sharedRetries(since time.Time) int { return 30 + int(20*time.Since(since).Seconds()) }

func TestLoadingRedisGetsFewCalls(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), UpstreamURL: up.URL,
		OutageTimeout: harness.Patient, Routes: harness.PaymentsRoute,
	})
	server.Do("eval", `for i = 1, 10000 do redis.call('SET', i, string.rep('x', 1024)) end return 1`, 0)
	server.Do("save")
	began := time.Now()
	server.BeginRestart("--key-load-delay", "10000")
	rejected := func() int {
		count := regexp.MustCompile(`errorstat_LOADING:count=(\d+)`).FindStringSubmatch(server.Client().Info(t.Context(), "errorstats").Val())
		if count == nil {
			return 0
		}
		n, _ := strconv.Atoi(count[1])
		return n
	}

	payments := newPayments(100)
	pending := sendConcurrently(p, payments)
	p.AwaitWaitingFor(t, "store", float64(len(payments)))
	time.Sleep(2 * time.Second) // time for several retries of each request
	// Each request makes a first attempt, and may have to roll back a claim that was in doubt.
	if got, most := rejected(), 2*len(payments)+sharedRetries(began); got == 0 || got > most {
		t.Errorf("Redis rejected %d calls, want 1 to %d", got, most)
	}

	server.Do("config", "set", "key-load-delay", "0")
	for _, d := range pending {
		d.Wait(t).WantFresh(t, 201)
	}
	up.WantExecutions(t, len(payments))
}

// When the switchover ends, the next request still has a connection to the old master. However many
// calls have just failed, it must try a new connection before it passes through.
func TestPassThroughRouteStaysGuardedInSwitchover(t *testing.T) {
	t.Parallel()
	old := testenv.StartRedis(t)
	next, shim := harness.StartRedisReplica(t, old), testenv.StartShim(t, old.Addr())
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, "pool_size: 1"), UpstreamURL: up.URL,
		OutageTimeout: harness.Impatient, Routes: harness.PaymentsRoute + "\n  - {name: pass, path: /pass, on_store_failure: pass-through}",
	})
	completed := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, completed).WantFresh(t, 201)

	old.Do("replicaof", "127.0.0.1", testenv.FreePort())
	wantUnavailable(t, sendConcurrently(p, newPayments(30)))
	p.Send(t, completed).WantReplayOf(t, first) // this leaves a connection open
	next.Do("replicaof", "no", "one")
	shim.Redirect(next.Addr())

	p.SendAndReplay(t, harness.Request{Target: "/pass", Key: harness.NewKey()}, 201)
	up.WantExecutions(t, 2)
}

// A node hangs, with the master and the Sentinel in use.
func TestHungSentinelDoesNotHideFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	harness.StartRedisReplica(t, master)
	const password = "password-of-sentinels"
	sentinel := startSentinel(t, master, password)
	inUse, other := testenv.StartShim(t, sentinel), testenv.NewShim(sentinel)
	t.Cleanup(other.Close)
	up := harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{
		Store: harness.Store{YAML: fmt.Sprintf("type: redis, redis: {addresses: [%q, %q], master_name: m, sentinel: {password: %s}}",
			inUse.Addr(), other.Addr(), password)},
		UpstreamURL: up.URL, OutageTimeout: harness.Patient, Routes: harness.PaymentsRoute,
	}
	p := harness.Start(t, cfg)
	if err := other.Listen(); err != nil {
		t.Fatal(err)
	}
	failed := harness.PayDuring(t, p.Addr, up, func() {
		inUse.Pause()
		master.Pause()
		p.AwaitStoreWaits(t, 1)
	})
	if failed > 0 {
		t.Error("want no payment to fail")
	}
	wantNewInstancesToFindStore(t, cfg)
}

func TestHungFirstPostgresHost(t *testing.T) {
	t.Parallel()
	s := harness.PostgresStore(t)
	first := testenv.StartShim(t, s.Addr)
	up := harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{
		Store: s.Via(first.Addr()+","+s.Addr, harness.DefaultTimeout), UpstreamURL: up.URL,
		OutageTimeout: harness.Patient, Routes: harness.PaymentsRoute,
	}
	p := harness.Start(t, cfg)
	if harness.PayDuring(t, p.Addr, up, first.Pause) > 0 {
		t.Error("want no payment to fail")
	}
	wantNewInstancesToFindStore(t, cfg)
}

// wantNewInstancesToFindStore checks that a command and a starting instance both read the key
// settings of the instance that runs with cfg.
func wantNewInstancesToFindStore(t *testing.T, cfg harness.Config) {
	t.Helper()
	cfg.Routes = harness.AccountPaymentsRoute
	awaitCheckFails(t, cfg)
	wantStartRejected(t, cfg)
}
