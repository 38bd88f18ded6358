package faults

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Validation compares addresses as text, so it misses this spelling of the listener, as it would
// miss a DNS name.
func TestForwardingLoopFails(t *testing.T) {
	t.Parallel()
	p := harness.NewProxy(t)
	harness.WriteFile(t, p.ConfigFile, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: "http://[::ffff:" + strings.Replace(p.Addr, ":", "]:", 1), OutageTimeout: "10m", Routes: harness.PaymentsRoute,
	}.YAML(p.Addr, p.AdminAddr))
	p.Launch("serve", "-c", p.ConfigFile)
	p.Send(t, harness.Request{Method: "GET", Target: "/"}).WantRejected(t, 502, "upstream_unreachable")
	p.AwaitLog(t, "upstream.url resolves to this proxy's own server.listen")
	p.AwaitMetrics(t, map[string]float64{`requests_total{outcome="passed_through",route=""}`: 1})
}
