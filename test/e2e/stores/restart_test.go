package stores

import (
	"fmt"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests that clients which never retry survive a brief failure of the store.

const downtime = 3 * time.Second

func TestStoreRestartFailsNothing(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		harness.RideOut(t, s.Via(s.Addr, harness.DefaultTimeout), func(p *harness.Proxy) {
			srv.Kill()
			time.Sleep(downtime)
			p.AwaitWaitingFor(t, "store", 1)
			srv.Restart()
		})
	})
}

func TestSentinelFailoverFailsNothing(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	harness.StartRedisReplica(t, master)
	const password = "password-of-sentinels"
	s := harness.Store{YAML: fmt.Sprintf("type: redis, redis: {addresses: [%q], master_name: m, sentinel: {password: %s}}", startSentinel(t, master, password), password)}
	harness.RideOut(t, s, func(p *harness.Proxy) {
		master.Kill()
		p.AwaitStoreWaits(t, 1)
	})
}

func TestRestartOfClusterMasterFailsNothing(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, harness.DurableRedisArgs...)
	harness.RideOut(t, harness.RedisStoreAt(nodes[0].Addr(), harness.DefaultTimeout), func(p *harness.Proxy) {
		nodes[2].Kill()
		time.Sleep(downtime)
		p.AwaitStoreWaits(t, 1)
		nodes[2].Restart()
	})
}

func TestNetworkFaultFailsNothing(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for name, disrupt := range map[string]func(*testing.T, *testenv.Shim, *harness.Proxy){
			"slow replies": func(_ *testing.T, shim *testenv.Shim, _ *harness.Proxy) {
				shim.DelayReplies(700 * time.Millisecond) // stays that slow
			},
			"claims that time out": func(t *testing.T, shim *testenv.Shim, p *harness.Proxy) {
				shim.DelayReplies(2500 * time.Millisecond)
				p.AwaitStoreWaits(t, harness.TrafficClients)
				shim.DelayReplies(0)
			},
			"silent connections": func(t *testing.T, shim *testenv.Shim, p *harness.Proxy) {
				shim.Silence()
				p.AwaitStoreWaits(t, 1)
			},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				shim := testenv.StartShim(t, s.Addr)
				harness.RideOut(t, s.Via(shim.Addr(), harness.DefaultTimeout), func(p *harness.Proxy) { disrupt(t, shim, p) })
			})
		}
	})
}
