package compat

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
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

// TestDataLossIsShared empties the store under one version. The other version, which starts afterward, learns about
// the loss from the store, and restores the keys from the first version's log.
func TestDataLossIsShared(t *testing.T) {
	t.Parallel()
	forEachDirection(t, func(t *testing.T, writer, reader string) {
		t.Parallel()
		srv := testenv.StartRedis(t)
		up := harness.NewUpstream(t, serve)
		cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: sharedRoutes}
		p := pair{up: up, writer: start(t, writer, cfg)}
		completed := payment()
		p.writer.Send(t, completed).WantFresh(t, 201)
		unknown := p.lose(t, p.writer, payment())
		harness.Eventually(t, "the access log and the marker", func() bool {
			markers, _ := srv.Do("KEYS", "*.marker.*").([]any)
			return len(markers) == 1 && strings.Count(p.writer.Log.String(), `"msg":"request"`) == 2
		})
		srv.Do("FLUSHALL")
		p.writer.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})
		p.reader = start(t, reader, cfg)
		p.reader.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})

		// The old version restores the keys, but exits with 1 if it cannot tell that the log is complete.
		restore := command(reader, "keys", "restore", "-c", writeConfig(t, cfg))
		restore.Stdin = strings.NewReader(p.writer.Log.String())
		out, err := restore.CombinedOutput()
		t.Logf("keys restore: %v\n%s", err, out)
		for _, proxy := range []*harness.ControlledProxy{p.writer, p.reader} {
			proxy.Send(t, completed).WantRejected(t, 409, "response_not_stored")
			proxy.Send(t, unknown).WantRejected(t, 409, "outcome_unknown")
			list, err := command(proxy.Binary, "keys", "list", "-c", writeConfig(t, cfg), "--json").Output()
			if err != nil || strings.Count(string(list), "key_hash") != 2 {
				t.Errorf("want two keys and no internal entry from %s, got %v: %s", proxy.Binary, err, list)
			}
		}
		up.WantExecutions(t, 2)
	})
}

// TestMigrationAcrossVersions runs one version on each store of a migration.
func TestMigrationAcrossVersions(t *testing.T) {
	t.Parallel()
	forEachDirection(t, func(t *testing.T, writer, reader string) {
		up := harness.NewUpstream(t, serve)
		from := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
		to := from
		to.Store = harness.PostgresStore(t)
		fromFile := writeConfig(t, from)
		from.Migrate = fmt.Sprintf("to: %q", writeConfig(t, to))
		to.Migrate = fmt.Sprintf("from: %q", fromFile)
		p := pair{up, start(t, writer, from), start(t, reader, to)}
		both := []*harness.ControlledProxy{p.writer, p.reader}
		for i, proxy := range both {
			req := payment()
			first := proxy.Send(t, req).WantFresh(t, 201)
			both[1-i].Send(t, req).WantReplayOf(t, first)
			both[1-i].Send(t, p.lose(t, proxy, payment())).WantRejected(t, 409, "outcome_unknown")
		}
		up.WantExecutions(t, 4)
	})
}
