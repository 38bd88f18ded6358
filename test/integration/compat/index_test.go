package compat

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Both versions update Redis's index of unfinished keys, so a complete index hides no key of the
// other version.
func TestIndexIsShared(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	up := harness.NewUpstream(t, serve)
	cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: sharedRoutes}
	p := pair{up: up}
	for i, binary := range []string{newBinary(), oldBinary(), newBinary()} {
		p.lose(t, start(t, binary, cfg), payment())
		wantListed(t, oldBinary(), cfg, i+1)
		wantListed(t, newBinary(), cfg, i+1)
		wantComplete(t, srv, awaitKey(t, srv, "*.unfinished"))
	}
	up.WantExecutions(t, 3)
}

// wantListed checks the number of unknown payments that `keys list` prints.
func wantListed(t *testing.T, binary string, cfg harness.Config, want int) {
	t.Helper()
	out, err := command(binary, "keys", "list", "--state", "unknown", "-c", writeConfig(t, cfg)).Output()
	if got := strings.Count(string(out), "payments"); err != nil || got != want {
		t.Fatalf("%s: got error %v and %d unknown outcomes, want %d:\n%s", binary, err, got, want, out)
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
