package stores

import (
	"bytes"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests simulate Redis-compatible servers and proxies whose replies differ from those of
// Redis.

// startRewritingRelay starts a TCP relay to Redis and returns its address. The relay rewrites each
// reply with the given function, which also receives the preceding request.
func startRewritingRelay(t *testing.T, redis string, change func(request, reply []byte) []byte) string {
	t.Helper()
	l := harness.Listen(t)
	harness.ServeConns(t, l, func(client net.Conn) {
		server, err := net.Dial("tcp", redis)
		if err != nil {
			return
		}
		defer server.Close()
		var request atomic.Value
		go func() {
			defer server.Close()
			relayChunks(client, func(b []byte) error {
				request.Store(bytes.Clone(b))
				_, err := server.Write(b)
				return err
			})
		}()
		relayChunks(server, func(b []byte) error {
			_, err := client.Write(change(request.Load().([]byte), b))
			return err
		})
	})
	return l.Addr().String()
}

// relayChunks reads chunks from the connection and passes each one to the callback. It stops when a
// read or the callback fails.
func relayChunks(from net.Conn, to func([]byte) error) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil || to(buf[:n]) != nil {
			return
		}
	}
}

// TestErrorFromRedisProxyRollsBackClaim simulates a Redis proxy, such as Envoy or twemproxy, that
// reports an error even though Redis executed the command. The claim must be rolled back so that
// the key stays usable.
func TestErrorFromRedisProxyRollsBackClaim(t *testing.T) {
	t.Parallel()
	for _, reply := range []string{"-upstream failure\r\n", "-ERR Connection timed out\r\n"} {
		var fails atomic.Bool
		addr := startRewritingRelay(t, testenv.StartRedis(t).Addr(), func(request, b []byte) []byte {
			if harness.IsClaimSwap(request) && fails.CompareAndSwap(true, false) {
				return []byte(reply)
			}
			return b
		})
		up := harness.NewRawUpstream(t, harness.RawCreated)
		p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(addr, harness.StoreTimeout), UpstreamURL: up.URL, OutageTimeout: harness.Patient, Routes: harness.PaymentsRoute})
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		fails.Store(true)
		p.SendAndReplay(t, req, 201)
		p.AwaitStoreWaits(t, 1)
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// replaceInReplies returns a function that replaces one string with another in Redis replies (for
// example, in the output of INFO). The strings must have the same length to preserve the RESP
// framing.
func replaceInReplies(t *testing.T, old, replacement string) func(request, reply []byte) []byte {
	t.Helper()
	if len(old) != len(replacement) {
		t.Fatalf("%q and %q differ in length", replacement, old)
	}
	return func(_, reply []byte) []byte { return bytes.ReplaceAll(reply, []byte(old), []byte(replacement)) }
}

// TestEvictionWithHiddenPolicy simulates Redis Cloud, which evicts by default but doesn't report
// its policy. A request whose key was evicted is executed again, but the proxy reports the
// eviction. Unless require_noeviction is false, it also rejects new keys.
func TestEvictionWithHiddenPolicy(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "volatile-lru")
	addr := startRewritingRelay(t, server.Addr(), replaceInReplies(t, "maxmemory_policy", "maxmemory_secret"))
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(addr, harness.StoreTimeout, "require_noeviction: false"), harness.RawCreated, harness.PaymentsRoute)
	p.AwaitLog(t, `"level":"warn"`, "does not report its maxmemory-policy", "eviction_policy: noeviction")
	wantRefusal(t, harness.RedisStoreAt(addr, harness.StoreTimeout), "missing from INFO", "eviction_policy: noeviction")
	strict := harness.Start(t, harness.Config{
		Store:       harness.RedisStoreAt(addr, harness.StoreTimeout, "eviction_policy: noeviction"),
		UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
	})
	if log := strict.Log.String(); strings.Contains(log, "maxmemory-policy") {
		t.Errorf("got a warning although eviction_policy is set to noeviction:\n%s", log)
	}

	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.SendAndReplay(t, req, 201)
	server.Do("config", "set", "maxmemory", "1")
	_ = server.Client().Set(t.Context(), "ballast", "x", 0).Err()
	server.Do("config", "set", "maxmemory", "0")
	p.Send(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 2)
	p.AwaitLog(t, `"level":"error"`, "Redis evicted keys")
	p.AwaitMetricAtLeast(t, "store_evicted_keys_total", 1)
	p.AwaitStore()
	strict.AwaitStoreOutage()
	strict.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
	strict.AwaitLog(t, `"level":"warn"`, "store unavailable", "has evicted keys")
}

// TestActiveReplicaFailsStartup verifies that the proxy won't use a KeyDB active replica, because
// two active replicas can each accept a claim for the same key.
func TestActiveReplicaFailsStartup(t *testing.T) {
	t.Parallel()
	addr := startRewritingRelay(t, testenv.StartRedis(t).Addr(), replaceInReplies(t, "role:master\r\nconnected_slaves:0", "role:active-replica\r\nx:00000000"))
	wantRefusal(t, harness.RedisStoreAt(addr, harness.StoreTimeout), "active-replica")
}

// TestWaitReplicasWithoutWait covers servers that don't support the WAIT command, such as Redis
// Cloud.
func TestWaitReplicasWithoutWait(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--rename-command", "wait", "")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "wait_replicas: 1"), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	if ready := p.Probe("/readyz"); ready != 503 {
		t.Errorf("/readyz = %d, want 503 because no claim can succeed", ready)
	}
	p.AwaitLog(t, `"level":"warn"`, "store unavailable", "rejected the WAIT command", "remove wait_replicas")
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, req.Key, 0)
}

// TestReadinessDetectsMissingRedisPermissions revokes permission for one command at a time. If the
// instance still reports that it is ready, it must be able to execute, record, and replay requests.
func TestReadinessDetectsMissingRedisPermissions(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout)
	permissions := []any{"+evalsha", "+eval", "+get", "+set", "+strlen", "+pttl", "+pexpire", "+del"}
	server.Do(append([]any{"acl", "setuser", "sidecar", "reset", "on", ">correct-horse-battery", "~" + s.Prefix + "*", "+info"}, permissions...)...)
	s = s.Via(server.Addr(), harness.StoreTimeout, "username: sidecar", "password: correct-horse-battery")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Admin: "ready_requires_store: true"})
	unready := 0
	for _, permission := range permissions {
		command := strings.TrimPrefix(permission.(string), "+")
		server.Do("acl", "setuser", "sidecar", "-"+command)
		if p.Probe("/readyz") == 200 {
			req := harness.Request{Key: harness.NewKey(), Body: command}
			p.SendAndReplay(t, req, 201)
			up.WantKeyExecutions(t, req.Key, 1)
		} else {
			unready++
		}
		server.Do("acl", "setuser", "sidecar", permission)
		p.AwaitReady()
	}
	if unready < 5 {
		t.Errorf("%d revoked permissions failed the readiness check, want at least 5", unready)
	}
}
