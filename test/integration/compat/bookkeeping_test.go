package compat

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestBookkeepingIsShared(t *testing.T) {
	const routes = sharedRoutes + "\n  - {name: quota, path: /quota, scope_by_route: true, max_live_keys_per_scope: 1}"
	forEachPair(t, harness.Config{Routes: routes}, func(t *testing.T, p pair) {
		t.Run("quota", func(t *testing.T) {
			p.lose(t, p.writer, request("/quota"))
			p.reader.Send(t, request("/quota")).WantRejected(t, 429, "too_many_keys")
			wantOK(t, resolveOnlyUnknown(t, p.reader, `"not_executed": true`))
			p.reader.Send(t, request("/quota")).WantFresh(t, 201)
		})
		t.Run("audit log", func(t *testing.T) {
			const purges = 5 // enough for the log to be compressed
			for range purges {
				p.writer.Send(t, payment()).WantFresh(t, 201)
				p.writer.PurgeKeys(t, "route=payments")
			}
			p.reader.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="purge"}`: purges})
		})
	})
}

func TestKeySettingsAreShared(t *testing.T) {
	t.Parallel()
	forEachDirection(t, func(t *testing.T, writer, reader string) {
		cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: harness.NewUpstream(t, serve).URL, Routes: sharedRoutes}
		start(t, writer, cfg).Send(t, payment()).WantFresh(t, 201)
		unchanged := writeConfig(t, cfg)
		cfg.Routes = strings.Replace(cfg.Routes, "X-Account", "X-User", 1)
		changed := writeConfig(t, cfg)
		harness.Eventually(t, "the changed identity to be rejected", func() bool {
			out, err := command(reader, "validate", "--check-store", changed).CombinedOutput()
			return err != nil && strings.Contains(string(out), "key settings changed")
		})
		if out, err := command(reader, "validate", "--check-store", unchanged).CombinedOutput(); err != nil {
			t.Errorf("the unchanged configuration is rejected: %v\n%s", err, out)
		}
	})
}

// TestDataLossIsShared empties the store under one version. The other version, which starts
// afterward, learns about the loss from the store, and acknowledges it for both.
func TestDataLossIsShared(t *testing.T) {
	t.Parallel()
	forEachDirection(t, func(t *testing.T, writer, reader string) {
		t.Parallel()
		srv := testenv.StartRedis(t)
		up := harness.NewUpstream(t, serve)
		cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: sharedRoutes}
		p := pair{up: up, writer: start(t, writer, cfg)}
		awaitMarker(t, srv)
		srv.Do("FLUSHALL")
		p.writer.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})
		p.reader = start(t, reader, cfg)
		p.reader.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})
		if out, err := command(reader, "keys", "acknowledge-loss", "-c", writeConfig(t, cfg)).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, proxy := range []*harness.ControlledProxy{p.writer, p.reader} {
			proxy.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 0})
		}
	})
}

// awaitMarker waits until the only instance that uses srv can detect a data loss.
func awaitMarker(t *testing.T, srv *testenv.RedisServer) {
	t.Helper()
	harness.Eventually(t, "the marker", func() bool {
		markers, _ := srv.Do("KEYS", "*.marker.*").([]any)
		return len(markers) == 1
	})
}
