package stores

import (
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// How much is asked of Redis before a claim counts.

// With wait_replicas a claim counts only when a replica has it.
func TestFaultAClaimWaitsForReplicas(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	s := harness.RedisStoreAt(master.Addr(), harness.StoreTimeout, "wait_replicas: 1")
	up, p := harness.StartWithRawUpstream(t, s, harness.RawCreated, harness.PaymentsRoute)
	done, req := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	recorded := p.SendAndReplay(t, done, 201)
	d, g := harness.StartInFlight(t, p, up, req)
	if keys, err := replica.Client().Keys(t.Context(), s.Prefix+"*").Result(); err != nil || len(keys) < 2 {
		t.Errorf("the upstream has the request, and the replica has the keys %q, %v", keys, err)
	}

	replica.Kill()
	lost := harness.Request{Key: harness.NewKey(), Body: "z"}
	claims := func() int { return len(master.Client().Keys(t.Context(), s.Prefix+"[^.]*").Val()) } // no probes
	before := claims()
	p.Send(t, lost).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, lost.Key, 0)
	if after := claims(); before != 2 || after > before {
		t.Errorf("%d keys, before the refused claim %d: it was not given back", after, before)
	}
	// What was claimed before is recorded, and replayed, without a replica.
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	p.Send(t, done).WantReplayOf(t, recorded)

	replica.Restart()
	p.SendUntilFinal(t, lost).WantFresh(t, 201)

	replica.Pause() // it is there, and silent
	mute := harness.Request{Key: harness.NewKey(), Body: "m"}
	p.Send(t, mute).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, mute.Key, 0)
	replica.Resume()
	p.SendUntilFinal(t, mute).WantFresh(t, 201)
	for _, k := range []string{done.Key, req.Key, lost.Key, mute.Key} {
		up.WantKeyExecutions(t, k, 1)
	}
}

// A claim that a replica has survives the failover to it. A record may not, if the proxy dies too: then the
// outcome is unknown, and still nothing is executed again.
func TestFaultAClaimSurvivesTheFailoverItWaitedFor(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	s := harness.RedisStoreAt(master.Addr(), harness.StoreTimeout, "wait_replicas: 1")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	conf := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, lease: 6s}`}
	p := harness.Start(t, conf)
	conf.Store, conf.SkipReadyWait = s.Via(replica.Addr(), harness.StoreTimeout), true
	other := harness.Start(t, conf)
	runs, ended := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	_, g1 := harness.StartInFlight(t, p, up, runs)
	d2, g2 := harness.StartInFlight(t, p, up, ended)
	replica.Do("replicaof", "no", "one") // it has both claims, and will not have the record
	g2.Open()
	d2.Wait(t).WantFresh(t, 201)
	master.Kill()
	p.Kill()
	g1.Open()
	for _, req := range []harness.Request{runs, ended} {
		harness.SendToEach(t, req, other)[0].WantRejected(t, 409, "outcome_unknown")
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// Redis itself can refuse writes that no replica would get (min-replicas-to-write). Claims
// are refused then; what runs is recorded when there is a replica again.
func TestFaultRedisWantsReplicas(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(master.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	req, lost := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	d, g := harness.StartInFlight(t, p, up, req)
	master.Do("config", "set", "min-replicas-to-write", "1")
	p.Send(t, lost).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, lost.Key, 0)
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	harness.StartRedisReplica(t, master)
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, lost).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 1)
	up.WantKeyExecutions(t, lost.Key, 1)
}

// A Redis that may evict claims is told of, loudly.
func TestFaultAnEvictingRedisIsWarnedOf(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "volatile-ttl")
	_, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	p.AwaitLog(t, `"level":"warn"`, "REDIS MAY EVICT CLAIMS", "volatile-ttl")
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201) // it serves all the same

	server.Do("config", "set", "maxmemory-policy", "noeviction")
	p.Restart()
	if log := p.Log.String(); strings.Contains(log, "EVICT") {
		t.Errorf("it warns of noeviction:\n%s", log)
	}
}

// Where noeviction is required, the program doesn't start on a Redis that evicts, and is
// not ready on one that doesn't say.
func TestFaultNoevictionIsRequired(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "allkeys-lru")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "require_noeviction: true")
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	harness.WriteFile(t, file, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}.YAML(testenv.FreeAddr(), testenv.FreeAddr()))
	exit, _, stderr := harness.Run(t, "serve", "--config", file)
	if exit != 1 || !strings.Contains(stderr, "allkeys-lru") || !strings.Contains(stderr, "require_noeviction") {
		t.Errorf("exit %d:\n%s", exit, stderr)
	}
	server.Do("config", "set", "maxmemory-policy", "noeviction")
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)

	server.Do("config", "set", "maxmemory-policy", "allkeys-lru") // later
	p.AwaitStoreOutage()
}

// A user who may not ask for the policy: that is said, too.
func TestFaultTheEvictionPolicyIsForbiddenToKnow(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	up := harness.NewRawUpstream(t, harness.RawCreated)
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout)
	server.Do("acl", "setuser", "sidecar", "reset", "on", ">correct-horse-battery", "~"+s.Prefix+"*",
		"+get", "+set", "+getrange", "+strlen", "+pttl", "+pexpire", "+del", "+evalsha", "+eval")
	with := func(more ...string) harness.Store {
		return s.Via(server.Addr(), harness.StoreTimeout, append(more, "username: sidecar", "password: correct-horse-battery")...)
	}
	p := harness.Start(t, harness.Config{Store: with(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	p.AwaitLog(t, `"level":"warn"`, "does not report its maxmemory-policy", "NOPERM")
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	p.AddSecrets("correct-horse-battery")

	strict := harness.Start(t, harness.Config{Store: with("require_noeviction: true"), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	strict.AwaitLog(t, `"level":"warn"`, "could not be verified", "maxmemory-policy", "NOPERM")
	strict.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
	if ready := strict.Probe("/readyz"); ready != 503 {
		t.Errorf("readyz %d although the policy is not known", ready)
	}
	server.Do("acl", "setuser", "sidecar", "+info")
	strict.AwaitReady()
}
