package outage

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// patient lets new keys wait for as long as a test needs.
const patient = "5m"

// healthPath lets no trial request through.
const healthPath = "health_path: /health"

// startProxy starts a proxy, and returns a client that sends its operations to the given path. The
// default store is in memory.
func startProxy(t *testing.T, c harness.Config, path string) (*harness.Proxy, *Client) {
	t.Helper()
	if c.Store.Kind == "" {
		c.Store = harness.MemoryStore()
	}
	p := harness.Start(t, c)
	return p, &Client{URL: "http://" + p.Addr + path, AdminAddr: p.AdminAddr, Log: p.Log}
}
