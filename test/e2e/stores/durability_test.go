package stores

import (
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestClaimWaitsForRedisReplica verifies that with wait_replicas, a request is forwarded only after
// a replica has acknowledged its claim.
func TestClaimWaitsForRedisReplica(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	s := harness.RedisStoreAt(master.Addr(), harness.StoreTimeout, "wait_replicas: 1")
	up, p := harness.StartWithRawUpstream(t, s, harness.RawCreated, harness.PaymentsRoute)
	done, req := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	recorded := p.SendAndReplay(t, done, 201)
	d, g := harness.StartInFlight(t, p, up, req)
	if keys, err := replica.Client().Keys(t.Context(), s.Prefix+"[^.]*").Result(); err != nil || len(keys) < 2 {
		t.Errorf("replica's keys after forwarding = %q, %v; want at least 2", keys, err)
	}

	replica.Kill()
	rejected := harness.Request{Key: harness.NewKey(), Body: "z"}
	// excludes health probe keys
	claims := func() int { return len(master.Client().Keys(t.Context(), s.Prefix+"[^.]*").Val()) }
	before := claims()
	p.Send(t, rejected).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, rejected.Key, 0)
	awaitReplicasBehind(t, p, 1)
	if after := claims(); before != 2 || after > before {
		t.Errorf("got %d keys before the rejected claim and %d after its rollback, want 2 and no increase", before, after)
	}
	// Existing claims can still be completed and replayed without a replica.
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	p.Send(t, done).WantReplayOf(t, recorded)

	replica.Restart()
	p.SendUntilFinal(t, rejected).WantFresh(t, 201)
	awaitReplicasBehind(t, p, 0)

	replica.Pause() // connected, but unresponsive
	unacked := harness.Request{Key: harness.NewKey(), Body: "m"}
	p.Send(t, unacked).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, unacked.Key, 0)
	replica.Resume()
	p.SendUntilFinal(t, unacked).WantFresh(t, 201)
	for _, k := range []string{done.Key, req.Key, rejected.Key, unacked.Key} {
		up.WantKeyExecutions(t, k, 1)
	}
}

// TestReplicatedClaimSurvivesFailover verifies that a claim acknowledged by a replica survives that
// replica's promotion. The recorded response can be lost if the proxy dies along with the master.
// The outcome is then unknown, so the request is still not executed again.
func TestReplicatedClaimSurvivesFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	s := harness.RedisStoreAt(master.Addr(), harness.StoreTimeout, "wait_replicas: 1")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, lease: 6s}`}
	p := harness.Start(t, cfg)
	cfg.Store, cfg.SkipReadyWait = s.Via(replica.Addr(), harness.StoreTimeout), true
	other := harness.Start(t, cfg)
	running, finished := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	_, g1 := harness.StartInFlight(t, p, up, running)
	d2, g2 := harness.StartInFlight(t, p, up, finished)
	replica.Do("replicaof", "no", "one") // the replica has both claims, but will miss the record
	g2.Open()
	d2.Wait(t).WantFresh(t, 201)
	master.Kill()
	p.Kill()
	g1.Open()
	for _, req := range []harness.Request{running, finished} {
		harness.SendToEach(t, req, other)[0].WantRejected(t, 409, "outcome_unknown")
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// TestRedisMinReplicasToWrite verifies that new claims fail while Redis has too few replicas to
// accept writes. The response to an in-flight request is recorded once a replica connects.
func TestRedisMinReplicasToWrite(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(master.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	req, rejected := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	d, g := harness.StartInFlight(t, p, up, req)
	master.Do("config", "set", "min-replicas-to-write", "1")
	p.Send(t, rejected).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, rejected.Key, 0)
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	harness.StartRedisReplica(t, master)
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, rejected).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 1)
	up.WantKeyExecutions(t, rejected.Key, 1)
}

func TestEvictionPolicyLogsWarning(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "volatile-ttl")
	_, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "require_noeviction: false"), harness.RawCreated, harness.PaymentsRoute)
	p.AwaitLog(t, `"level":"warn"`, "Redis may evict claims", "volatile-ttl")
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201) // the proxy still serves requests

	server.Do("config", "set", "maxmemory-policy", "noeviction")
	p.Restart()
	if log := p.Log.String(); strings.Contains(log, "may evict claims") || strings.Contains(log, "Redis evicted keys") {
		t.Errorf("got an eviction warning although the policy is noeviction:\n%s", log)
	}
}

// wantRefusal checks that the proxy refuses to start on s, with an error that has the given words,
// and that validate --check-store agrees.
func wantRefusal(t *testing.T, s harness.Store, words ...string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	cfg := harness.Config{Store: s, UpstreamURL: "http://" + testenv.FreeAddr(), Routes: harness.PaymentsRoute}
	harness.WriteFile(t, file, cfg.YAML(testenv.FreeAddr(), testenv.FreeAddr()))
	for want, command := range map[int][]string{1: {"serve"}, 2: {"validate", "--check-store"}} {
		exit, _, stderr := harness.Run(t, append(command, "--config", file)...)
		for _, word := range words {
			if exit != want || !strings.Contains(stderr, word) {
				t.Errorf("%s: got exit status %d, want %d and an error with %q:\n%s", command, exit, want, word, stderr)
			}
		}
	}
}

// The proxy fails to start if Redis may evict keys, and reports an outage if eviction is enabled
// later.
func TestRequireNoeviction(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "allkeys-lru")
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout)
	wantRefusal(t, s, "allkeys-lru", "require_noeviction: false")
	server.Do("config", "set", "maxmemory-policy", "noeviction")
	_, p := harness.StartWithRawUpstream(t, s, harness.RawCreated, harness.PaymentsRoute)
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)

	server.Do("config", "set", "maxmemory-policy", "allkeys-lru")
	p.AwaitStoreOutage()
}

// A Redis user without INFO keeps the proxy from starting, and each remedy in the error works.
func TestEvictionPolicyIsUnreadable(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout)
	server.Do("acl", "setuser", "sidecar", "reset", "on", ">correct-horse-battery", "~"+s.Prefix+"*",
		"+get", "+set", "+getrange", "+strlen", "+pttl", "+pexpire", "+del", "+evalsha", "+eval")
	storeWith := func(more ...string) harness.Store {
		return s.Via(server.Addr(), harness.StoreTimeout, append(more, "username: sidecar", "password: correct-horse-battery")...)
	}
	wantService := func(more ...string) {
		_, p := harness.StartWithRawUpstream(t, storeWith(more...), harness.RawCreated, harness.PaymentsRoute)
		p.AddSecrets("correct-horse-battery")
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	}

	wantRefusal(t, storeWith(), "NOPERM", "+info", "eviction_policy: noeviction", "require_noeviction: false")
	wantService("eviction_policy: noeviction")
	wantService("require_noeviction: false")
	server.Do("acl", "setuser", "sidecar", "+info")
	wantService()
}

// A password that Redis doesn't know yet, as during a rotation, says nothing about eviction.
func TestRejectedPasswordDoesNotStopStart(t *testing.T) {
	t.Parallel()
	server, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "username: sidecar", "password: correct-horse-battery")
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	p.AwaitLog(t, "store unavailable", "WRONGPASS")
	server.Do("acl", "setuser", "sidecar", "on", ">correct-horse-battery", "~*", "+@all")
	p.AwaitReady()
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
}

// The replica's next synchronization would delete every key.
func TestWritableReplicaIsRefused(t *testing.T) {
	t.Parallel()
	replica := harness.StartRedisReplica(t, testenv.StartRedis(t))
	replica.Do("config", "set", "replica-read-only", "no")
	wantRefusal(t, harness.RedisStoreAt(replica.Addr(), harness.StoreTimeout), "a replica that accepts writes")
}
