package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A real Redis is killed, paused, loading, full, demoted, and comes back.

// durable are the settings under which a Redis that is killed forgets nothing. With
// appendfsync everysec it does now and then: while the disk is busy with the last second,
// it acknowledges what it has not written yet.
var durable = []string{"--appendonly", "yes", "--appendfsync", "always"}

// running begins a request that stands at the upstream, and returns what opens the gate.
func running(t *testing.T, p *proxy, up *wireUpstream, req request) (pending, *gate) {
	t.Helper()
	g := newGate(t)
	up.does(gated(g, created201))
	d := p.begin(req)
	g.arrived(t)
	up.does(created201)
	return d, g
}

// Redis reads its data back, and refuses everything meanwhile.
func TestFaultRedisIsLoading(t *testing.T) {
	t.Parallel()
	server := startProcess(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	up, p := startWire(t, redisVia(server.addr(), storeTimeout), created201, payments)
	req, next := request{key: newKey(), body: "x"}, request{key: newKey(), body: "y"}
	first := p.twice(t, req, 201)
	server.do("eval", "for i = 1, 6000 do redis.call('set', 'ballast' .. i, string.rep('x', 1024)) end return 1", 0)
	server.do("save")
	server.kill()
	server.start("--key-load-delay", "20000") // two minutes, unless the test ends it
	p.send(t, next).refused(t, 503, "store_unavailable")
	p.send(t, req).refused(t, 503, "store_unavailable")
	p.reportsStoreOutage()
	if info, err := server.client().Info(t.Context(), "persistence").Result(); err != nil || !strings.Contains(info, "loading:1") {
		t.Fatalf("Redis is not loading: %v\n%s", err, info)
	}
	up.ran(t, next.key, 0)
	server.do("config", "set", "key-load-delay", "0")
	p.settled(t, req).replays(t, first)
	if res := p.settled(t, next); res.status != 201 {
		t.Errorf("the retry got\n%s", res)
	}
	up.ran(t, req.key, 1)
	up.ran(t, next.key, 1)
	p.waitStore()
}

// A replica becomes the master. The old one refuses writes (READONLY) on connections that
// live on; they are left for the new one, also by what is running.
func TestFaultAFailoverToAReplica(t *testing.T) {
	t.Parallel()
	old := startProcess(t)
	replica := replicaOf(t, old)
	k := newShim(t, old.addr())
	up, p := startWire(t, redisVia(k.addr, storeTimeout), created201, payments)
	done, req := request{key: newKey(), body: "x"}, request{key: newKey(), body: "y"}
	recorded := p.twice(t, done, 201)
	d, g := running(t, p, up, req)
	eventually(t, "replicated", func() bool { n, _ := old.do("wait", 1, 1000).(int64); return n == 1 })

	old.do("replicaof", "127.0.0.1", fmt.Sprint(replica.port)) // READONLY from now on
	p.send(t, request{key: newKey(), body: "z"}).refused(t, 503, "store_unavailable")
	replica.do("replicaof", "no", "one")
	k.redirect(replica.addr())
	g.open()
	first := d.wait(t).fresh(t, 201)
	p.settled(t, req).replays(t, first)
	p.settled(t, done).replays(t, recorded)
	p.waitStore()
	p.twice(t, request{key: newKey(), body: "z"}, 201)
	up.ran(t, req.key, 1)
	up.ran(t, done.key, 1)
}

// Redis is filled to its maxmemory and evicts nothing. New claims are refused; what runs
// is recorded, or remembered as not stored; records are replayed.
func TestFaultRedisIsFilledToMaxmemory(t *testing.T) {
	t.Parallel()
	server := startProcess(t, "--maxmemory-policy", "noeviction")
	up, p := startWire(t, redisVia(server.addr(), storeTimeout), created201, payments)
	done := request{key: newKey(), body: "done"}
	recorded := p.twice(t, done, 201)
	large := strings.Repeat("0123456789abcdef", 50_000)
	var ds []pending
	var gs []*gate
	reqs := []request{{key: newKey(), body: "small"}, {key: newKey(), body: "large"}, {key: newKey(), body: "cut"}}
	for i, do := range []act{created201, raw(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(large), large)), raw("")} {
		g := newGate(t)
		up.does(gated(g, do))
		ds = append(ds, p.begin(reqs[i]))
		g.arrived(t)
		gs = append(gs, g)
	}
	client := server.client()
	server.do("config", "set", "maxmemory", "8mb")
	for i := 0; ; i++ {
		err := client.Set(t.Context(), fmt.Sprint("ballast", i), make([]byte, 64<<10), 0).Err()
		if err != nil && strings.HasPrefix(err.Error(), "OOM") {
			break
		}
		if err != nil || i > 1000 {
			t.Fatalf("it is not full after %d: %v", i, err)
		}
	}
	server.do("config", "set", "maxmemory", "7mb") // not even a little fits now
	refused := request{key: newKey(), body: "new"}
	p.send(t, refused).refused(t, 503, "store_unavailable")
	p.reportsStoreOutage()
	up.does(created201)
	for _, g := range gs {
		g.open()
	}
	ds[2].wait(t).refused(t, 502, "upstream_failed")
	check := func() {
		t.Helper()
		for i, first := range []*response{ds[0].cached(t), ds[1].cached(t)} {
			if res := p.settled(t, reqs[i]); problemOf(res).Code != "response_not_stored" {
				res.replays(t, first)
			}
			up.ran(t, reqs[i].key, 1)
		}
		p.send(t, reqs[2]).refused(t, 409, "outcome_unknown")
		up.ran(t, reqs[2].key, 1)
		p.send(t, done).replays(t, recorded)
		up.ran(t, done.key, 1)
	}
	check()
	up.ran(t, refused.key, 0)
	server.do("config", "set", "maxmemory", "0")
	check()
	p.settled(t, refused).fresh(t, 201)
	up.ran(t, refused.key, 1)
	p.waitStore()
}

// cached is wait, as often as one likes.
func (d pending) cached(t *testing.T) *response {
	t.Helper()
	res := d.wait(t)
	d <- result{res: res}
	return res
}

// What the store loses is executed again: nobody can know of it. See docs/guarantees.md.
func TestFaultWhatTheStoreLosesIsExecutedAgain(t *testing.T) {
	t.Parallel()
	server := startProcess(t, "--maxmemory-policy", "allkeys-lru")
	up, p := startWire(t, redisVia(server.addr(), storeTimeout), created201, payments)
	for name, lose := range map[string]func(){
		"restarted without persistence": func() { server.kill(); server.start() },
		"evicted": func() {
			server.do("config", "set", "maxmemory", "1")
			_ = server.client().Set(t.Context(), "ballast", "x", 0).Err()
			server.do("config", "set", "maxmemory", "0")
		},
		"expired before its time": func() {
			for _, k := range server.client().Keys(t.Context(), "*").Val() {
				server.client().PExpire(t.Context(), k, time.Millisecond)
			}
		},
	} {
		t.Log(name)
		done := request{key: newKey(), body: "x"}
		p.twice(t, done, 201)
		lose()
		eventually(t, "lost", func() bool {
			res := p.settled(t, done)
			return res.status == 201 && res.get(replayHeader) == ""
		})
		up.ran(t, done.key, 2)
	}

	// What ran then is recorded all the same, if nobody has claimed it meanwhile.
	runs := request{key: newKey(), body: "y"}
	d, g := running(t, p, up, runs)
	server.kill()
	server.start()
	g.open()
	first := d.wait(t).fresh(t, 201)
	p.settled(t, runs).replays(t, first)
	up.ran(t, runs.key, 1)
}
