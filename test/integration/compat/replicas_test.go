package compat

import (
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Both versions share a list of Redis replicas, and neither takes it for a key. No instance waits
// in vain for a replica, whichever version has run before it.
func TestMixedFleetWithRedisReplica(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	harness.StartRedisReplica(t, master)
	up := harness.NewUpstream(t, serve)
	cfg := harness.Config{Store: harness.RedisStoreAt(master.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: sharedRoutes}

	var fleet []*harness.ControlledProxy
	for i, binary := range []string{oldBinary(), newBinary(), oldBinary(), newBinary()} {
		added := start(t, binary, cfg)
		fleet = append(fleet, added)
		req := payment()
		first := added.Send(t, req).WantFresh(t, 201)
		awaitKey(t, master, "*.replicas")

		for _, p := range fleet {
			p.Send(t, req).WantReplayOf(t, first)
			p.AwaitMetrics(t, map[string]float64{"store_replicas_behind": 0, "store_data_loss_total": 0})
			if keys := p.ListKeys(t, ""); len(keys) != i+1 {
				t.Fatalf("got the keys %+v, want %d", keys, i+1)
			}
		}
	}
	up.WantExecutions(t, len(fleet))
}
