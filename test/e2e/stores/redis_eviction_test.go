package stores

import (
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestEvictingRedisAppearsAfterStartup covers a Redis server that starts or restarts with eviction
// enabled while the proxy is running. The proxy must check the eviction policy before it uses the
// server for any request.
func TestEvictingRedisAppearsAfterStartup(t *testing.T) {
	t.Parallel()
	for name, downAtStartup := range map[string]bool{"started late": true, "restarted": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
			if downAtStartup {
				server.Kill()
			}
			s := harness.RedisStoreAt(server.Addr(), 30*time.Second)
			p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: downAtStartup})
			server.Kill()
			server.Restart("--maxmemory-policy", "allkeys-lru")

			sent := map[string]harness.Pending{}
			for range 20 {
				key := harness.NewKey()
				sent[key] = p.SendAsync(harness.Request{Key: key})
			}
			for _, res := range sent {
				res.Wait(t).WantRejected(t, 503, "store_unavailable")
			}
			p.AwaitLog(t, "require_noeviction", "allkeys-lru")
			up.WantExecutions(t, 0)

			server.Do("config", "set", "maxmemory-policy", "noeviction")
			for key := range sent {
				p.SendUntilFinal(t, harness.Request{Key: key}).WantFresh(t, 201)
			}
			up.WantExecutions(t, len(sent))
		})
	}
}

// Rejecting the claims of a route that fails open would leave it unguarded for good.
func TestUnsafeRedisStillGuardsRoutesThatFailOpen(t *testing.T) {
	t.Parallel()
	for name, args := range map[string][]string{
		"evicts":     {"--maxmemory-policy", "volatile-lru"},
		"hides INFO": {"--user", "default", "on", "nopass", "~*", "+@all", "-info"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
			server.Kill()
			p := harness.Start(t, harness.Config{
				Store: harness.RedisStoreAt(server.Addr(), 30*time.Second), UpstreamURL: up.URL, SkipReadyWait: true,
				Routes: "  - {name: pay, path: /pay, on_store_failure: pass-through}",
			})
			server.Restart(args...)
			p.AwaitLog(t, "require_noeviction")

			for _, r := range newPayments(5) {
				p.SendAndReplay(t, r, 201)
			}
			up.WantExecutions(t, 5)
		})
	}
}

func TestEvictionIsEnabledAtRuntime(t *testing.T) {
	t.Parallel()
	server, g := testenv.StartRedis(t), harness.NewGate(t)
	s := harness.RedisStoreAt(server.Addr(), 30*time.Second)
	up, p := harness.StartWithUpstream(t, s, harness.Created, "  - {name: pay, path: /pay, lease: 6s, in_flight: reject}")
	done, slow, rejected := harness.Request{Key: harness.NewKey()}, harness.Request{Key: harness.NewKey()}, harness.Request{Key: harness.NewKey()}
	first := p.Send(t, done).WantFresh(t, 201)
	up.SetHandler(harness.Gated(g, harness.Created))
	inFlight := p.SendAsync(slow)
	g.AwaitArrival(t)
	up.SetHandler(harness.Created)

	server.Do("config", "set", "maxmemory-policy", "volatile-lru")
	p.AwaitLog(t, "require_noeviction", "volatile-lru")
	p.Send(t, rejected).WantRejected(t, 503, "store_unavailable")
	p.Send(t, done).WantReplayOf(t, first)
	const renewals = `store_duration_seconds_count{op="renew"}`
	p.AwaitMetricAtLeast(t, renewals, p.Metric(t, "idemproxy_"+renewals)+1)
	p.AwaitMetrics(t, map[string]float64{`store_failures_total{op="renew"}`: 0})
	p.Send(t, slow).WantRejected(t, 409, "in_progress")
	g.Open()
	second := inFlight.Wait(t).WantFresh(t, 201)
	p.Send(t, slow).WantReplayOf(t, second)
	up.WantExecutions(t, 2)

	server.Do("config", "set", "maxmemory-policy", "noeviction")
	p.SendUntilFinal(t, rejected).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

func TestNoevictionAddsNoRoundTrip(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	_, p := harness.StartWithUpstream(t, harness.RedisStoreAt(server.Addr(), 30*time.Second), harness.Created, harness.PaymentsRoute)
	client := server.Client()
	// Retry, because the periodic health check also runs INFO and may overlap with the claims.
	harness.Eventually(t, "claims run without an INFO command", func() bool {
		server.Do("config", "resetstat")
		for range 5 {
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
		}
		stats, err := client.Info(t.Context(), "commandstats").Result()
		return err == nil && !strings.Contains(stats, "cmdstat_info")
	})
}
