// Package operations tests the operator interfaces: configuration reloads, the control
// API, health checks, logs, metrics, and traces.
package operations

import (
	"os"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if addr := os.Getenv("E2E_SERVICE"); addr != "" {
		upstreamMain(addr)
	}
	harness.Main(m)
}
