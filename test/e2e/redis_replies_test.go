package e2e

import (
	"bytes"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// What a server in the place of Redis says, and what the proxy makes of it.

// replying is a way to a Redis whose replies are changed: change gets each one, with the request
// before it.
func replying(t *testing.T, redis string, change func(request, reply []byte) []byte) string {
	t.Helper()
	l := listen(t)
	serve(t, l, func(client net.Conn) {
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
		addr := replying(t, startProcess(t).addr(), func(request, b []byte) []byte {
			if bytes.Contains(request, []byte("evalsha")) && fails.CompareAndSwap(true, false) {
				return []byte(reply)
			}
			return b
		})
		up, p := startWire(t, redisVia(addr, storeTimeout), created201, payments)
		req := request{key: newKey(), body: "x"}
		fails.Store(true)
		p.send(t, req).refused(t, 503, "store_unavailable")
		up.ran(t, req.key, 0)
		first := p.settled(t, req).fresh(t, 201)
		p.send(t, req).replays(t, first)
		up.ran(t, req.key, 1)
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
	server := startProcess(t, "--maxmemory-policy", "volatile-lru")
	addr := replying(t, server.addr(), instead(t, "maxmemory_policy", "maxmemory_secret"))
	up, p := startWire(t, redisVia(addr, storeTimeout), created201, payments)
	p.logged(t, `"level":"warn"`, "does not report its maxmemory-policy", "store.redis.eviction_policy")
	strict := start(t, setup{
		store:    redisVia(addr, storeTimeout, "require_noeviction: true, eviction_policy: noeviction"),
		upstream: up.url, routes: payments,
	})
	if log := strict.log.String(); strings.Contains(log, "maxmemory-policy") {
		t.Errorf("it warns although the operator has said that nothing is evicted:\n%s", log)
	}

	req := request{key: newKey(), body: "x"}
	p.twice(t, req, 201)
	server.do("config", "set", "maxmemory", "1")
	_ = server.client().Set(t.Context(), "ballast", "x", 0).Err()
	server.do("config", "set", "maxmemory", "0")
	p.send(t, req).fresh(t, 201)
	up.ran(t, req.key, 2)
	p.logged(t, `"level":"error"`, "EVICTED")
	p.grew(t, "store_evicted_keys_total", 1)
	p.waitStore()
	strict.reportsStoreOutage()
	strict.send(t, request{key: newKey()}).refused(t, 503, "store_unavailable")
	strict.logged(t, `"level":"warn"`, "the store can't be used", "has evicted keys")
}

// Two active replicas of KeyDB accept the same key at the same time.
func TestSeveralMasters(t *testing.T) {
	t.Parallel()
	addr := replying(t, startProcess(t).addr(), instead(t, "role:master\r\nconnected_slaves:0", "role:active-replica\r\nx:00000000"))
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	write(t, file, setup{store: redisVia(addr, storeTimeout), upstream: "http://" + addr, routes: payments}.yaml(local(freePort()), local(freePort())))
	exit, _, stderr := once(t, "serve", "--config", file)
	if exit != 1 || !strings.Contains(stderr, "active-replica") {
		t.Errorf("exit %d:\n%s", exit, stderr)
	}
}

// Redis Cloud has no WAIT.
func TestWaitReplicasWithoutWait(t *testing.T) {
	t.Parallel()
	server := startProcess(t, "--rename-command", "wait", "")
	up := newWireUpstream(t, created201)
	p := start(t, setup{store: redisVia(server.addr(), storeTimeout, "wait_replicas: 1"), upstream: up.url, routes: payments, unready: true})
	if ready := p.probe("/readyz"); ready != 503 {
		t.Errorf("readyz %d although no claim can succeed", ready)
	}
	p.logged(t, `"level":"warn"`, "the store can't be used", "refuses WAIT", "remove wait_replicas")
	req := request{key: newKey(), body: "x"}
	p.send(t, req).refused(t, 503, "store_unavailable")
	up.ran(t, req.key, 0)
}

// Whatever right the proxy's user lacks: a replica that is ready executes requests once, records
// their responses, and replays them.
func TestReadyMeansServed(t *testing.T) {
	t.Parallel()
	server := startProcess(t)
	s := redisVia(server.addr(), storeTimeout)
	rights := []any{"+evalsha", "+eval", "+get", "+set", "+strlen", "+pttl", "+pexpire", "+del"}
	server.do(append([]any{"acl", "setuser", "sidecar", "reset", "on", ">correct-horse-battery", "~" + s.prefix + "*"}, rights...)...)
	s = s.via(server.addr(), storeTimeout, "username: sidecar", "password: correct-horse-battery")
	up := newWireUpstream(t, created201)
	p := start(t, setup{store: s, upstream: up.url, routes: payments, admin: "ready_requires_store: true"})
	unready := 0
	for _, right := range rights {
		command := strings.TrimPrefix(right.(string), "+")
		server.do("acl", "setuser", "sidecar", "-"+command)
		if p.probe("/readyz") == 200 {
			req := request{key: newKey(), body: command}
			p.twice(t, req, 201)
			up.ran(t, req.key, 1)
		} else {
			unready++
		}
		server.do("acl", "setuser", "sidecar", right)
		p.waitReady()
	}
	if unready < 5 {
		t.Errorf("it was unready without %d of the rights: this shows nothing", unready)
	}
}
