package outage

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests that operations which arrive while the upstream refuses connections are not lost.

// startRefused performs one operation, and calls stop to close the upstream's port at addr. It then
// begins 40 operations, and returns when they are waiting in the proxy.
func startRefused(t *testing.T, p *harness.Proxy, c *Client, addr string, stop func()) {
	t.Helper()
	const operations = 40
	c.Send(t, 1)
	c.AwaitHealthPath(t)
	stop()
	harness.Eventually(t, "the upstream's port to close", func() bool { return testenv.Dial(addr) != nil })
	c.Start(t, operations)
	p.AwaitInFlight(t, operations)
	// The gauge leaves out requests that hold a claim. If there are any, the test continues in
	// order to count the losses.
	if !testenv.Poll(harness.Timeout/3, func() bool { return c.waiting() == operations }) {
		t.Logf("only %d of %d requests are waiting without a claim", c.waiting(), operations)
	}
}

// When nginx and gunicorn restart together, as in one container, nginx listens first and
// answers 502.
func TestGatewayRestartsWithService(t *testing.T) {
	t.Parallel()
	s, addr := startShop(t), testenv.FreeAddr()
	nginx := startNginxAt(t, addr, "proxy_pass "+s.url)
	p, c := startProxy(t, harness.Config{UpstreamURL: "http://" + addr, OutageTimeout: patient, Upstream: healthPath, Routes: harness.PaymentsRoute}, "/pay")
	c.Hosts = []string{"www.shop.example"}
	startRefused(t, p, c, addr, func() {
		nginx.Kill()
		s.stop()
	})
	nginx = startNginxAt(t, addr, "proxy_pass "+s.url)
	harness.Eventually(t, "nginx to miss gunicorn three times", func() bool { return strings.Count(nginx.Log.String(), "connect() failed") >= 3 })
	s.start(t)
	c.WantFailedAtMost(t, 0, s.executions)
}

// Some services open their port first, and answer with errors until they have finished starting.
func TestServiceStartsWithErrors(t *testing.T) {
	t.Parallel()
	const startup = time.Second
	for _, status := range []int64{http.StatusServiceUnavailable, http.StatusInternalServerError} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			t.Parallel()
			s := startService(t, created)
			p, c := startProxy(t, harness.Config{UpstreamURL: "http://" + s.addr, OutageTimeout: patient, Upstream: healthPath, Routes: harness.PaymentsRoute}, "/pay")
			startRefused(t, p, c, s.addr, s.stop)
			s.unready.Store(status)
			s.start(t)
			time.Sleep(startup)
			s.unready.Store(0)
			c.WantFailedAtMost(t, 0, s.executions)
		})
	}
}

// If a waiting request held a claim, the crash would leave an unknown outcome, and no retry could
// run the operation.
func TestProxyKilledWhileRequestsWait(t *testing.T) {
	t.Parallel()
	s := startService(t, created)
	p, c := startProxy(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: "http://" + s.addr, OutageTimeout: patient, Upstream: healthPath, Routes: harness.PaymentsRoute}, "/pay")
	startRefused(t, p, c, s.addr, s.stop)
	p.Kill()
	s.start(t)
	p.Relaunch()
	c.WantFailedAtMost(t, 0, s.executions)
}
