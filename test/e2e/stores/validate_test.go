package stores

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// The first item of the production checklist must pass for a correct deployment, before and after
// its first start.
func TestStrictStoreCheck(t *testing.T) {
	t.Parallel()
	const hold = "  - {name: a, path: /pay, identity_header: X-Account}"
	resend := strings.Replace(hold, "}", ", on_unknown_outcome: resend}", 1)
	everySecond := func(t *testing.T) harness.Store {
		return harness.RedisStoreAt(testenv.StartRedis(t, "--appendonly", "yes", "--appendfsync", "everysec").Addr(), harness.StoreTimeout)
	}
	for name, tc := range map[string]struct {
		store  func(*testing.T) harness.Store
		routes string
		exit   int
	}{
		"file":             {func(*testing.T) harness.Store { return harness.FileStore() }, hold, 0},
		"redis, resending": {everySecond, resend, 0},
		"redis, holding":   {everySecond, hold, 2},
		"postgres": {func(t *testing.T) harness.Store {
			return harness.PostgresStoreOn(testenv.StartPostgres(t, "fsync=on"), harness.StoreTimeout)
		}, hold, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := harness.NewProxy(t)
			harness.WriteFile(t, p.ConfigFile, harness.Config{Store: tc.store(t), UpstreamURL: "http://app:3000", Routes: tc.routes}.YAML(p.Addr, p.AdminAddr))
			check := func(when string) {
				if exit, stdout, stderr := harness.Run(t, "validate", "--strict", "--check-store", p.ConfigFile); exit != tc.exit {
					t.Errorf("%s: got exit code %d, want %d:\n%s%s", when, exit, tc.exit, stdout, stderr)
				}
			}
			check("before the first start")
			p.Launch("serve", "-c", p.ConfigFile)
			check("beside the proxy")
		})
	}
}
