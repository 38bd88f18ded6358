package stores

import (
	"bytes"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// What a server in the place of Redis says, and what the proxy makes of it.

// replying is a way to a Redis whose replies are changed: change gets each one, with the request
// before it.
func replying(t *testing.T, redis string, change func(request, reply []byte) []byte) string {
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
			each(client, func(b []byte) error {
				request.Store(bytes.Clone(b))
				_, err := server.Write(b)
				return err
			})
		}()
		each(server, func(b []byte) error {
			_, err := client.Write(change(request.Load().([]byte), b))
			return err
		})
	})
	return l.Addr().String()
}

// each hands on what is read, until that fails.
func each(from net.Conn, to func([]byte) error) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil || to(buf[:n]) != nil {
			return
		}
	}
}

// A proxy in front of Redis, such as Envoy or twemproxy, says that a command failed, and Redis has
// run it: the claim is taken back, and the key is not lost.
func TestAnErrorThatIsNotOfRedis(t *testing.T) {
	t.Parallel()
	for _, reply := range []string{"-upstream failure\r\n", "-ERR Connection timed out\r\n"} {
		var fails atomic.Bool
		addr := replying(t, testenv.StartRedis(t).Addr(), func(request, b []byte) []byte {
			if bytes.Contains(request, []byte("evalsha")) && fails.CompareAndSwap(true, false) {
				return []byte(reply)
			}
			return b
		})
		up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(addr, harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		fails.Store(true)
		p.Send(t, req).WantRejected(t, 503, "store_unavailable")
		up.WantKeyExecutions(t, req.Key, 0)
		first := p.SendUntilFinal(t, req).WantFresh(t, 201)
		p.Send(t, req).WantReplayOf(t, first)
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// instead changes what INFO tells. Both texts are as long.
func instead(t *testing.T, of, say string) func(request, reply []byte) []byte {
	t.Helper()
	if len(of) != len(say) {
		t.Fatalf("%q is not as long as %q", say, of)
	}
	return func(_, reply []byte) []byte { return bytes.ReplaceAll(reply, []byte(of), []byte(say)) }
}

// Redis Cloud evicts by default, and does not say so. What it evicts is executed again, but not in
// silence, and where that is forbidden the proxy rejects new keys.
func TestAnEvictionThatRedisDoesNotAdmit(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "volatile-lru")
	addr := replying(t, server.Addr(), instead(t, "maxmemory_policy", "maxmemory_secret"))
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(addr, harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	p.AwaitLog(t, `"level":"warn"`, "does not report its maxmemory-policy", "store.redis.eviction_policy")
	strict := harness.Start(t, harness.Config{
		Store:       harness.RedisStoreAt(addr, harness.StoreTimeout, "require_noeviction: true, eviction_policy: noeviction"),
		UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
	})
	if log := strict.Log.String(); strings.Contains(log, "maxmemory-policy") {
		t.Errorf("it warns although the operator has said that nothing is evicted:\n%s", log)
	}

	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.SendAndReplay(t, req, 201)
	server.Do("config", "set", "maxmemory", "1")
	_ = server.Client().Set(t.Context(), "ballast", "x", 0).Err()
	server.Do("config", "set", "maxmemory", "0")
	p.Send(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 2)
	p.AwaitLog(t, `"level":"error"`, "EVICTED")
	p.AwaitMetricAtLeast(t, "store_evicted_keys_total", 1)
	p.AwaitStore()
	strict.AwaitStoreOutage()
	strict.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
	strict.AwaitLog(t, `"level":"warn"`, "the store can't be used", "has evicted keys")
}

// Two active replicas of KeyDB accept the same key at the same time.
func TestSeveralMasters(t *testing.T) {
	t.Parallel()
	addr := replying(t, testenv.StartRedis(t).Addr(), instead(t, "role:master\r\nconnected_slaves:0", "role:active-replica\r\nx:00000000"))
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	harness.WriteFile(t, file, harness.Config{Store: harness.RedisStoreAt(addr, harness.StoreTimeout), UpstreamURL: "http://" + addr, Routes: harness.PaymentsRoute}.YAML(testenv.FreeAddr(), testenv.FreeAddr()))
	exit, _, stderr := harness.Run(t, "serve", "--config", file)
	if exit != 1 || !strings.Contains(stderr, "active-replica") {
		t.Errorf("exit %d:\n%s", exit, stderr)
	}
}

// Redis Cloud has no WAIT.
func TestWaitReplicasWithoutWait(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--rename-command", "wait", "")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "wait_replicas: 1"), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	if ready := p.Probe("/readyz"); ready != 503 {
		t.Errorf("readyz %d although no claim can succeed", ready)
	}
	p.AwaitLog(t, `"level":"warn"`, "the store can't be used", "rejected the WAIT command", "remove wait_replicas")
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantRejected(t, 503, "store_unavailable")
	up.WantKeyExecutions(t, req.Key, 0)
}

// Whatever right the proxy's user lacks: a replica that is ready executes requests once, records
// their responses, and replays them.
func TestReadyMeansServed(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	s := harness.RedisStoreAt(server.Addr(), harness.StoreTimeout)
	rights := []any{"+evalsha", "+eval", "+get", "+set", "+strlen", "+pttl", "+pexpire", "+del"}
	server.Do(append([]any{"acl", "setuser", "sidecar", "reset", "on", ">correct-horse-battery", "~" + s.Prefix + "*"}, rights...)...)
	s = s.Via(server.Addr(), harness.StoreTimeout, "username: sidecar", "password: correct-horse-battery")
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Admin: "ready_requires_store: true"})
	unready := 0
	for _, right := range rights {
		command := strings.TrimPrefix(right.(string), "+")
		server.Do("acl", "setuser", "sidecar", "-"+command)
		if p.Probe("/readyz") == 200 {
			req := harness.Request{Key: harness.NewKey(), Body: command}
			p.SendAndReplay(t, req, 201)
			up.WantKeyExecutions(t, req.Key, 1)
		} else {
			unready++
		}
		server.Do("acl", "setuser", "sidecar", right)
		p.AwaitReady()
	}
	if unready < 5 {
		t.Errorf("it was unready without %d of the rights: this shows nothing", unready)
	}
}
