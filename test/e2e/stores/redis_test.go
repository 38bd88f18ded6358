package stores

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// Redis reads its data back, and refuses everything meanwhile.
func TestFaultRedisIsLoading(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	req, next := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	first := p.SendAndReplay(t, req, 201)
	server.Do("eval", "for i = 1, 6000 do redis.call('set', 'ballast' .. i, string.rep('x', 1024)) end return 1", 0)
	server.Do("save")
	server.Kill()
	server.Restart("--key-load-delay", "20000") // two minutes, unless the test ends it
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
		t.Errorf("the retry got\n%s", res)
	}
	up.WantKeyExecutions(t, req.Key, 1)
	up.WantKeyExecutions(t, next.Key, 1)
	p.AwaitStore()
}

// A replica becomes the master. The old one refuses writes (READONLY) on connections that
// live on; they are left for the new one, also by what is running.
func TestFaultAFailoverToAReplica(t *testing.T) {
	t.Parallel()
	old := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, old)
	k := testenv.StartShim(t, old.Addr())
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(k.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	done, req := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.Request{Key: harness.NewKey(), Body: "y"}
	recorded := p.SendAndReplay(t, done, 201)
	d, g := harness.StartInFlight(t, p, up, req)
	harness.Eventually(t, "replicated", func() bool { n, _ := old.Do("wait", 1, 1000).(int64); return n == 1 })

	old.Do("replicaof", "127.0.0.1", fmt.Sprint(replica.Port())) // READONLY from now on
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "z"}).WantRejected(t, 503, "store_unavailable")
	replica.Do("replicaof", "no", "one")
	k.Redirect(replica.Addr())
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, done).WantReplayOf(t, recorded)
	p.AwaitStore()
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "z"}, 201)
	up.WantKeyExecutions(t, req.Key, 1)
	up.WantKeyExecutions(t, done.Key, 1)
}

// Redis is filled to its maxmemory and evicts nothing. New claims are refused; what runs
// is recorded, or remembered as not stored; records are replayed.
func TestFaultRedisIsFilledToMaxmemory(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "noeviction")
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	done := harness.Request{Key: harness.NewKey(), Body: "done"}
	recorded := p.SendAndReplay(t, done, 201)
	large := strings.Repeat("0123456789abcdef", 50_000)
	var ds []harness.Pending
	var gs []*harness.Gate
	reqs := []harness.Request{{Key: harness.NewKey(), Body: "small"}, {Key: harness.NewKey(), Body: "large"}, {Key: harness.NewKey(), Body: "cut"}}
	for i, do := range []harness.RawHandler{harness.RawCreated, harness.RawResponse(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(large), large)), harness.RawResponse("")} {
		g := harness.NewGate(t)
		up.SetHandler(harness.RawGated(g, do))
		ds = append(ds, p.SendAsync(reqs[i]))
		g.AwaitArrival(t)
		gs = append(gs, g)
	}
	client := server.Client()
	server.Do("config", "set", "maxmemory", "8mb")
	for i := 0; ; i++ {
		err := client.Set(t.Context(), fmt.Sprint("ballast", i), make([]byte, 64<<10), 0).Err()
		if err != nil && strings.HasPrefix(err.Error(), "OOM") {
			break
		}
		if err != nil || i > 1000 {
			t.Fatalf("it is not full after %d: %v", i, err)
		}
	}
	server.Do("config", "set", "maxmemory", "7mb") // not even a little fits now
	refused := harness.Request{Key: harness.NewKey(), Body: "new"}
	p.Send(t, refused).WantRejected(t, 503, "store_unavailable")
	p.AwaitStoreOutage()
	up.SetHandler(harness.RawCreated)
	for _, g := range gs {
		g.Open()
	}
	ds[2].Wait(t).WantRejected(t, 502, "upstream_failed")
	check := func() {
		t.Helper()
		for i, first := range []*harness.Response{cachedResponse(t, ds[0]), cachedResponse(t, ds[1])} {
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
	up.WantKeyExecutions(t, refused.Key, 0)
	server.Do("config", "set", "maxmemory", "0")
	check()
	p.SendUntilFinal(t, refused).WantFresh(t, 201)
	up.WantKeyExecutions(t, refused.Key, 1)
	p.AwaitStore()
}

// cachedResponse is wait, as often as one likes.
func cachedResponse(t *testing.T, d harness.Pending) *harness.Response {
	t.Helper()
	res := d.Wait(t)
	d <- harness.Result{Response: res}
	return res
}

// What the store loses is executed again: nobody can know of it. See docs/guarantees.md.
func TestFaultWhatTheStoreLosesIsExecutedAgain(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t, "--maxmemory-policy", "allkeys-lru")
	up, p := harness.StartWithRawUpstream(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RawCreated, harness.PaymentsRoute)
	for name, lose := range map[string]func(){
		"restarted without persistence": func() { server.Kill(); server.Restart() },
		"evicted": func() {
			server.Do("config", "set", "maxmemory", "1")
			_ = server.Client().Set(t.Context(), "ballast", "x", 0).Err()
			server.Do("config", "set", "maxmemory", "0")
		},
		"expired before its time": func() {
			for _, k := range server.Client().Keys(t.Context(), "*").Val() {
				server.Client().PExpire(t.Context(), k, time.Millisecond)
			}
		},
	} {
		t.Log(name)
		done := harness.Request{Key: harness.NewKey(), Body: "x"}
		p.SendAndReplay(t, done, 201)
		lose()
		harness.Eventually(t, "lost", func() bool {
			res := p.SendUntilFinal(t, done)
			return res.Status == 201 && res.Get(harness.ReplayHeader) == ""
		})
		up.WantKeyExecutions(t, done.Key, 2)
	}

	// What ran then is recorded all the same, if nobody has claimed it meanwhile.
	runs := harness.Request{Key: harness.NewKey(), Body: "y"}
	d, g := harness.StartInFlight(t, p, up, runs)
	server.Kill()
	server.Restart()
	g.Open()
	first := d.Wait(t).WantFresh(t, 201)
	p.SendUntilFinal(t, runs).WantReplayOf(t, first)
	up.WantKeyExecutions(t, runs.Key, 1)
}
