package stores

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestRedisIsLoading covers a server that rejects commands while it loads its data set after a
// restart.
func TestRedisIsLoading(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	req, next := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	first := p.SendAndReplay(t, req, 201)
	server.Do("eval", "for i = 1, 6000 do redis.call('set', 'ballast' .. i, string.rep('x', 1024)) end return 1", 0)
	server.Do("save")
	server.Kill()
	// loading takes two minutes unless the test removes the delay
	server.BeginRestart("--key-load-delay", "20000")
	p.Send(t, next).WantRejected(t, 503, "store_unavailable")
	p.Send(t, req).WantRejected(t, 503, "store_unavailable")
	p.AwaitStoreOutage()
	if info, err := server.Client().Info(t.Context(), "persistence").Result(); err != nil || !strings.Contains(info, "loading:1") {
		t.Fatalf("Redis is not loading: %v\n%s", err, info)
	}
	up.WantKeyExecutions(t, next.Key, 0)
	server.Do("config", "set", "key-load-delay", "0")
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	if res := p.SendUntilFinal(t, next); res.Status != 201 {
		t.Errorf("retry: got\n%s\nwant status 201", res)
	}
	up.WantKeyExecutions(t, req.Key, 1)
	up.WantKeyExecutions(t, next.Key, 1)
	p.AwaitStore()
}

// TestRedisFailoverLeavesReadOnlyMaster demotes the master, which then replies with READONLY on its
// open connections. The proxy must switch to the new master, even for requests that are already in
// flight.
func TestRedisFailoverLeavesReadOnlyMaster(t *testing.T) {
	t.Parallel()
	old := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, old)
	shim := testenv.StartShim(t, old.Addr())
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	done, req := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	recorded := p.SendAndReplay(t, done, 201)
	d, g := harness.StartInFlight(t, p, up, req)
	harness.Eventually(t, "the replica has caught up", func() bool { n, _ := old.Do("wait", 1, 1000).(int64); return n == 1 })

	old.Do("replicaof", "127.0.0.1", fmt.Sprint(replica.Port())) // writes now fail with READONLY
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "z"}).WantRejected(t, 503, "store_unavailable")
	replica.Do("replicaof", "no", "one")
	shim.Redirect(replica.Addr())
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, done).WantReplayOf(t, recorded)
	p.AwaitStore()
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "z"}, 201)
	up.WantKeyExecutions(t, req.Key, 1)
	up.WantKeyExecutions(t, done.Key, 1)
}

// TestRedisAtMaxmemory fills a Redis server that has eviction disabled. New claims are rejected,
// responses to in-flight requests are either recorded or marked as not stored, and existing records
// are replayed.
func TestRedisAtMaxmemory(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "noeviction")
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	done := harness.Request{Key: harness.NewKey(), Body: "done"}
	recorded := p.SendAndReplay(t, done, 201)
	large := string(harness.RandomBody(0, 800_000))
	var pending []harness.Pending
	var gates []*harness.Gate
	reqs := []harness.Request{{Key: harness.NewKey(), Body: "small"}, {Key: harness.NewKey(), Body: "large"}, {Key: harness.NewKey(), Body: "cut"}}
	for i, handler := range []harness.RawHandler{harness.RawCreated, harness.RawResponse(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(large), large)), harness.RawResponse("")} {
		g := harness.NewGate(t)
		up.SetHandler(harness.RawGated(g, handler))
		pending = append(pending, p.SendAsync(reqs[i]))
		g.AwaitArrival(t)
		gates = append(gates, g)
	}
	client := server.Client()
	server.Do("config", "set", "maxmemory", "8mb")
	for i := 0; ; i++ {
		err := client.Set(t.Context(), fmt.Sprint("ballast", i), make([]byte, 64<<10), 0).Err()
		if err != nil && strings.HasPrefix(err.Error(), "OOM") {
			break
		}
		if err != nil || i > 1000 {
			t.Fatalf("after %d writes: got error %v, want OOM", i, err)
		}
	}
	server.Do("config", "set", "maxmemory", "7mb") // now even small writes fail
	rejected := harness.Request{Key: harness.NewKey(), Body: "new"}
	p.Send(t, rejected).WantRejected(t, 503, "store_unavailable")
	p.AwaitStoreOutage()
	up.SetHandler(harness.RawCreated)
	for _, g := range gates {
		g.Open()
	}
	pending[2].Wait(t).WantRejected(t, 502, "upstream_failed")
	check := func() {
		t.Helper()
		for i, first := range []*harness.Response{cachedResponse(t, pending[0]), cachedResponse(t, pending[1])} {
			if res := p.SendUntilFinal(t, reqs[i]); harness.ParseProblem(res).Code != "response_not_stored" {
				res.WantReplayOf(t, first)
			}
			up.WantKeyExecutions(t, reqs[i].Key, 1)
		}
		p.Send(t, reqs[2]).WantRejected(t, 409, "outcome_unknown")
		up.WantKeyExecutions(t, reqs[2].Key, 1)
		p.Send(t, done).WantReplayOf(t, recorded)
		up.WantKeyExecutions(t, done.Key, 1)
	}
	check()
	up.WantKeyExecutions(t, rejected.Key, 0)
	server.Do("config", "set", "maxmemory", "0")
	check()
	p.SendUntilFinal(t, rejected).WantFresh(t, 201)
	up.WantKeyExecutions(t, rejected.Key, 1)
	p.AwaitStore()
}

// cachedResponse is like d.Wait, but can be called repeatedly.
func cachedResponse(t *testing.T, d harness.Pending) *harness.Response {
	t.Helper()
	res := d.Wait(t)
	d <- harness.Result{Response: res}
	return res
}

// TestKeysLostByStoreAreExecutedAgain demonstrates a limitation described in
// docs/concepts/guarantees.md: if the store loses a key, the proxy can't distinguish that key from
// a new one.
func TestKeysLostByStoreAreExecutedAgain(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "allkeys-lru")
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "require_noeviction: false"), harness.RawCreated, harness.PaymentsRoute)
	for name, lose := range map[string]func(){
		"restarted without persistence": func() { server.Kill(); server.Restart() },
		"evicted": func() {
			server.Do("config", "set", "maxmemory", "1")
			_ = server.Client().Set(t.Context(), "ballast", "x", 0).Err()
			server.Do("config", "set", "maxmemory", "0")
		},
		"expired early": func() {
			for _, k := range server.Client().Keys(t.Context(), "*").Val() {
				server.Client().PExpire(t.Context(), k, time.Millisecond)
			}
		},
	} {
		t.Log(name)
		done := harness.Request{Key: harness.NewKey(), Body: "x"}
		p.SendAndReplay(t, done, 201)
		lose()
		harness.Eventually(t, "the key is executed again", func() bool {
			res := p.SendUntilFinal(t, done)
			return res.Status == 201 && res.Get(harness.ReplayHeader) == ""
		})
		up.WantKeyExecutions(t, done.Key, 2)
	}

	// If a claim is lost while its request is running, the response is still recorded, unless
	// another request has claimed the key.
	running := harness.Request{Key: harness.NewKey(), Body: "y"}
	d, g := harness.StartInFlight(t, p, up, running)
	server.Kill()
	server.Restart()
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	p.SendUntilFinal(t, running).WantReplayOf(t, first)
	up.WantKeyExecutions(t, running.Key, 1)
}
