package compat

import (
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// forEachDirection runs a test twice, once with each version as the writer of a bookkeeping entry.
func forEachDirection(t *testing.T, routes string, test func(t *testing.T, p pair, writer, reader *harness.ControlledProxy)) {
	t.Helper()
	t.Parallel()
	t.Run("old to new", func(t *testing.T) {
		t.Parallel()
		p := startPair(t, harness.Config{Store: harness.RedisStore(t), Routes: routes}, "")
		test(t, p, p.old, p.current)
	})
	t.Run("new to old", func(t *testing.T) {
		t.Parallel()
		p := startPair(t, harness.Config{Store: harness.RedisStore(t), Routes: routes}, "")
		test(t, p, p.current, p.old)
	})
}

func TestBookkeepingIsShared(t *testing.T) {
	const routes = sharedRoutes + "\n  - {name: quota, path: /quota, scope_by_route: true, max_live_keys_per_scope: 1}"
	forEachDirection(t, routes, func(t *testing.T, p pair, writer, reader *harness.ControlledProxy) {
		t.Run("resend evidence", func(t *testing.T) {
			writer.Send(t, request("/resend")).WantFresh(t, 201)
			reader.Send(t, p.lose(t, reader, request("/resend"))).WantFresh(t, 201)
		})
		t.Run("quota", func(t *testing.T) {
			p.lose(t, writer, request("/quota"))
			reader.Send(t, request("/quota")).WantRejected(t, 429, "too_many_keys")
			wantOK(t, resolveOnlyUnknown(t, p.current, `"not_executed": true`))
			reader.Send(t, request("/quota")).WantFresh(t, 201)
		})
		t.Run("audit log", func(t *testing.T) {
			const purges = 5 // enough for the log to be compressed
			for range purges {
				writer.Send(t, payment()).WantFresh(t, 201)
				writer.PurgeKeys(t, "route=payments")
			}
			reader.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="purge"}`: purges})
		})
	})
}

func TestKeySettingsAreShared(t *testing.T) {
	t.Parallel()
	for writer, reader := range map[string]string{oldBinary(): newBinary(), newBinary(): oldBinary()} {
		cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: harness.NewUpstream(t, serve).URL, Routes: sharedRoutes}
		p := start(t, writer, cfg)
		p.Send(t, payment()).WantFresh(t, 201)
		cfg.Routes = strings.Replace(cfg.Routes, "X-Account", "X-User", 1)
		changed := filepath.Join(t.TempDir(), "changed.yaml")
		harness.WriteFile(t, changed, cfg.YAML("127.0.0.1:1", "127.0.0.1:2"))
		harness.Eventually(t, reader+" to reject the changed identity", func() bool {
			out, err := command(reader, "validate", "--check-store", changed).CombinedOutput()
			return err != nil && strings.Contains(string(out), "key settings changed")
		})
		if out, err := command(reader, "validate", "--check-store", p.ConfigFile).CombinedOutput(); err != nil {
			t.Errorf("%s rejects the unchanged configuration: %v\n%s", reader, err, out)
		}
	}
}

// An instance that starts after a data loss can learn about it only from the other version's entry.
func TestDataLossIsShared(t *testing.T) {
	t.Parallel()
	for name, binaries := range map[string][2]string{"old to new": {oldBinary(), newBinary()}, "new to old": {newBinary(), oldBinary()}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := testenv.StartRedis(t)
			cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: harness.NewUpstream(t, serve).URL, Routes: harness.PaymentsRoute}
			writer := start(t, binaries[0], cfg)
			harness.Eventually(t, "the marker", func() bool {
				markers, _ := srv.Do("KEYS", "*.marker.*").([]any)
				return len(markers) == 1
			})
			srv.Do("FLUSHALL")
			writer.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})
			start(t, binaries[1], cfg).AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})
		})
	}
}

// The new version restores keys from the old version's log, and the old version rejects their retries.
func TestOldVersionHonorsRestoredKeys(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: sharedRoutes}
	old, current := start(t, oldBinary(), cfg), start(t, newBinary(), cfg)
	completed, unknown := payment(), payment()
	old.Send(t, completed).WantFresh(t, 201)
	up.SetHandler(harness.DropConnection())
	old.Send(t, unknown)
	up.SetHandler(harness.Created)
	harness.Eventually(t, "the access log and both markers", func() bool {
		markers, _ := srv.Do("KEYS", "*.marker.*").([]any)
		return len(markers) == 2 && strings.Count(old.Log.String(), `"msg":"request"`) == 2
	})
	srv.Do("FLUSHALL")
	current.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})

	restore := harness.Command("keys", "restore", "-c", current.ConfigFile, "--accept-gaps") // the input lacks the new version's log
	restore.Stdin = strings.NewReader(old.Log.String())
	if out, err := restore.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	wantUnreadable(t, old.Send(t, completed))
	current.Send(t, completed).WantRejected(t, 409, "response_not_stored")
	old.Send(t, unknown).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 2)

	list := testenv.Command(oldBinary(), "keys", "list", "-c", old.ConfigFile, "--state", "unreadable", "--json")
	if out, err := list.Output(); err != nil || strings.Count(string(out), "key_hash") != 1 {
		t.Errorf("want one key and no internal entry, got %v: %s", err, out)
	}
}
