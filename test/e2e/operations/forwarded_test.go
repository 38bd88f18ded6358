package operations

import (
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// test/integration/differential runs the accepted configuration behind nginx.
func TestPreserveRequiresListOfGateways(t *testing.T) {
	t.Parallel()
	validate := func(server string) (int, string) {
		file := filepath.Join(t.TempDir(), "idemproxy.yaml")
		c := harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://127.0.0.1:3000", Server: server, Routes: harness.PaymentsRoute}
		harness.WriteFile(t, file, c.YAML("127.0.0.1:8080", "127.0.0.1:9090"))
		exit, _, stderr := harness.Run(t, "validate", file)
		return exit, stderr
	}
	exit, stderr := validate("forwarded_for: preserve")
	if exit != 2 || !strings.Contains(stderr, "idemproxy.yaml:1:") || !strings.Contains(stderr, "list only your gateways") {
		t.Errorf("got exit code %d, want 2 and an error with its position and remedy:\n%s", exit, stderr)
	}
	if exit, stderr := validate("forwarded_for: preserve, trusted_proxies: [10.0.8.0/24]"); exit != 0 {
		t.Errorf("with a list of gateways: got exit code %d, want 0:\n%s", exit, stderr)
	}
}
