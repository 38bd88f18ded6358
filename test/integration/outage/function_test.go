package outage

import (
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
)

// A function runs its handler for any method, so a probe of "/" would be an execution.
func TestFunctionOnRootRoute(t *testing.T) {
	t.Parallel()
	s := startService(t, func(item string) int {
		if item == "order-0001" {
			return http.StatusCreated
		}
		// the platform's answer if the handler throws after its side effect
		return http.StatusBadGateway
	})
	p, c := startProxy(t, harness.Config{UpstreamURL: "http://" + s.addr, Routes: `  - {name: function, path: "/{$}"}`}, "/")
	c.Send(t, 2)
	c.WantFailedAtMost(t, 1, s.executions)
	p.Stop() // ends any probe
	if got := s.executions("order-0000") + s.executions("order-0001") + s.executions(""); got != 2 {
		t.Errorf("got %d executions for two operations, want 2", got)
	}
}
