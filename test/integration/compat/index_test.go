package compat

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestIndexHidesNoKeysOfOldVersion starts 0.6.0, which doesn't update Redis's index of unfinished keys, after this
// version has completed that index.
func TestIndexHidesNoKeysOfOldVersion(t *testing.T) {
	t.Parallel()
	for name, overlap := range map[string]bool{"side by side": true, "rollback and second upgrade": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := testenv.StartRedis(t)
			up := harness.NewUpstream(t, serve)
			cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: sharedRoutes}
			p := pair{up: up, reader: start(t, newBinary(), cfg)}
			p.lose(t, p.reader, payment())
			wantListed(t, cfg, 1)
			index := awaitKey(t, srv, "*.unfinished")
			wantComplete(t, srv, index)
			if !overlap {
				p.reader.Stop()
			}

			p.writer = start(t, oldBinary(), cfg)
			p.lose(t, p.writer, payment())
			census := awaitKey(t, srv, "*.census") // 0.6.0 writes it in the background as it starts
			if overlap {
				wantListed(t, cfg, 2)
			}
			p.lose(t, p.writer, payment()) // an index that the last listing had rebuilt would lack this key
			if !overlap {
				p.writer.Stop()
				srv.Do("EXPIRE", census, 3600) // ages the entry, as if 0.6.0 had stopped hours ago
				wantComplete(t, srv, index)
				p.reader = start(t, newBinary(), cfg)
			}
			wantListed(t, cfg, 3)
			p.reader.AwaitMetrics(t, map[string]float64{`unresolved_keys{route="payments"}`: 3})
			if !overlap {
				wantComplete(t, srv, index)
			}
			up.WantExecutions(t, 3)
		})
	}
}

// wantListed checks the number of unknown payments that this version's `keys list` prints.
func wantListed(t *testing.T, cfg harness.Config, want int) {
	t.Helper()
	exit, stdout, stderr := harness.Run(t, "keys", "list", "--state", "unknown", "-c", writeConfig(t, cfg))
	if got := strings.Count(stdout, "payments"); exit != 0 || got != want {
		t.Fatalf("got exit code %d and %d unknown outcomes, want %d:\n%s%s", exit, got, want, stdout, stderr)
	}
}

func wantComplete(t *testing.T, srv *testenv.RedisServer, index string) {
	t.Helper()
	if srv.Do("SISMEMBER", index, ".complete") != int64(1) {
		t.Fatal("the index is not marked as complete")
	}
}

// awaitKey waits until exactly one Redis key matches pattern, and returns that key.
func awaitKey(t *testing.T, srv *testenv.RedisServer, pattern string) string {
	t.Helper()
	var keys []string
	harness.Eventually(t, "a key that matches "+pattern, func() bool {
		keys = srv.Client().Keys(t.Context(), pattern).Val()
		return len(keys) == 1
	})
	return keys[0]
}
