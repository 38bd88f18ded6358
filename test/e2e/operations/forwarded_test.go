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
		exit, stdout, stderr := harness.Run(t, "validate", file)
		return exit, stdout + stderr
	}
	exit, output := validate("forwarded_for: preserve")
	if exit != 2 || !strings.Contains(output, "idemproxy.yaml:1:") || !strings.Contains(output, "list only your gateways") {
		t.Errorf("got exit code %d, want 2 and an error with its position and remedy:\n%s", exit, output)
	}
	for list, warns := range map[string]bool{"[10.0.8.0/24]": false, "[loopback, private]": true} {
		exit, output = validate("forwarded_for: preserve, trusted_proxies: " + list)
		if exit != 0 || strings.Contains(output, "list only your gateways") != warns {
			t.Errorf("with %s: got exit code %d, want 0, and a warning only for private:\n%s", list, exit, output)
		}
	}
}
