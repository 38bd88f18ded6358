package e2e

import (
	"strings"
	"testing"
	"time"
)

// Not even the first request may rely on a server whose policy has not been checked.
func TestEvictingRedisAppearsAfterStartup(t *testing.T) {
	t.Parallel()
	for name, downAtStartup := range map[string]bool{"started late": true, "restarted": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server, up := startProcess(t), newUpstream(t, created)
			if downAtStartup {
				server.kill()
			}
			s := redisVia(server.addr(), 30*time.Second, "require_noeviction: true")
			p := start(t, setup{store: s, upstream: up.url, routes: payments, unready: downAtStartup})
			server.kill()
			server.start("--maxmemory-policy", "allkeys-lru")

			sent := map[string]pending{}
			for range 20 {
				key := newKey()
				sent[key] = p.begin(request{key: key})
			}
			for _, res := range sent {
				res.wait(t).refused(t, 503, "store_unavailable")
			}
			p.logged(t, "require_noeviction", "allkeys-lru")
			up.saw(t, 0)

			server.do("config", "set", "maxmemory-policy", "noeviction")
			for key := range sent {
				p.settled(t, request{key: key}).fresh(t, 201)
			}
			up.saw(t, len(sent))
		})
	}
}

func TestEvictionIsEnabledAtRuntime(t *testing.T) {
	t.Parallel()
	server, g := startProcess(t), newGate(t)
	s := redisVia(server.addr(), 30*time.Second, "require_noeviction: true")
	up, p := startBoth(t, s, created, "  - {name: pay, path: /pay, lease: 6s}")
	done, slow, rejected := request{key: newKey()}, request{key: newKey()}, request{key: newKey()}
	first := p.send(t, done).fresh(t, 201)
	up.responds(held(g, created))
	inFlight := p.begin(slow)
	g.arrived(t)
	up.responds(created)

	server.do("config", "set", "maxmemory-policy", "volatile-lru")
	p.logged(t, "require_noeviction", "volatile-lru")
	p.send(t, rejected).refused(t, 503, "store_unavailable")
	p.send(t, done).replays(t, first)
	const renewals = `store_duration_seconds_count{op="renew"}`
	p.grew(t, renewals, p.metric(t, "idemproxy_"+renewals)+1)
	p.counted(t, map[string]float64{`store_failures_total{op="renew"}`: 0})
	p.send(t, slow).refused(t, 409, "in_progress")
	g.open()
	second := inFlight.wait(t).fresh(t, 201)
	p.send(t, slow).replays(t, second)
	up.saw(t, 2)

	server.do("config", "set", "maxmemory-policy", "noeviction")
	p.settled(t, rejected).fresh(t, 201)
	up.saw(t, 3)
}

func TestNoevictionAddsNoRoundTrip(t *testing.T) {
	t.Parallel()
	server := startProcess(t)
	_, p := startBoth(t, redisVia(server.addr(), 30*time.Second, "require_noeviction: true"), created, payments)
	client := server.client()
	eventually(t, "claiming without INFO", func() bool { // repeats if a periodic check interferes
		server.do("config", "resetstat")
		for range 5 {
			p.send(t, request{key: newKey()}).fresh(t, 201)
		}
		stats, err := client.Info(t.Context(), "commandstats").Result()
		return err == nil && !strings.Contains(stats, "cmdstat_info")
	})
}
