package compat

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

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
	old.Send(t, completed).WantRejected(t, 409, "replay_scope")
	old.Send(t, unknown).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 2)

	list := testenv.Command(oldBinary(), "keys", "list", "-c", old.ConfigFile, "--state", "completed", "--json")
	if out, err := list.Output(); err != nil || strings.Count(string(out), "key_hash") != 1 {
		t.Errorf("want one key and no internal entry, got %v: %s", err, out)
	}
}
