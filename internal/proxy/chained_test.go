package proxy

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
)

// TestTwoProxiesInARow work with a store each. With a common one the inner refuses, which frees the
// outer one's key.
func TestTwoProxiesInARow(t *testing.T) {
	var executed atomic.Int32
	url := serve(t, func(http.ResponseWriter, *http.Request) { executed.Add(1) })
	for _, inFlight := range []policy.InFlight{policy.InFlightReject, policy.InFlightWait} {
		rule := ruleFor("/pay", func(r *policy.Rule) { r.InFlight, r.ReleaseStatuses = inFlight, []policy.StatusSet{"421"} })
		inner := newFront(t, options(url, rule))
		o := options(inner.server.URL, rule)
		apart := newFront(t, o)
		o.Store = inner.options.Store
		shared := newFront(t, o)

		executed.Store(0)
		for range 2 {
			if res, body := shared.send(post("/pay", "k")); res.StatusCode != 421 || !strings.Contains(body, `"code":"nested_proxy"`) {
				t.Errorf("one store: status %d, %s", res.StatusCode, body)
			}
		}
		if executed.Load() != 0 || inner.logs.FilterField(zap.Error(errNested)).Len() != 2 {
			t.Errorf("one store: %d executions, log %v", executed.Load(), inner.logs.All())
		}
		for _, replayed := range []string{"", "true"} {
			if res, _ := apart.send(post("/pay", "k")); res.StatusCode != 200 || res.Header.Get("X-Idempotent-Replay") != replayed || executed.Load() != 1 {
				t.Errorf("two stores: status %d, %v, %d executions", res.StatusCode, res.Header, executed.Load())
			}
		}
	}
}
