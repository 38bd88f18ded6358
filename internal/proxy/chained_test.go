package proxy

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/chained"
)

// Chained proxies work if each has its own store. If they share one, the inner proxy rejects the
// request, which releases the outer proxy's key.
func TestChainedProxies(t *testing.T) {
	var executed atomic.Int32
	url := serve(t, func(http.ResponseWriter, *http.Request) { executed.Add(1) })
	for _, inFlight := range []policy.InFlight{policy.InFlightReject, policy.InFlightWait} {
		rule := ruleFor("/pay", func(r *policy.Rule) { r.InFlight, r.ReleaseStatuses = inFlight, []policy.StatusSet{"421"} })
		inner := newTestProxy(t, options(url, rule))
		o := options(inner.server.URL, rule)
		separate := newTestProxy(t, o)
		o.Store = inner.options.Store
		shared := newTestProxy(t, o)

		executed.Store(0)
		for range 2 {
			if res, body := shared.send(post("/pay", "k")); res.StatusCode != 421 || !strings.Contains(body, `"code":"nested_proxy"`) {
				t.Errorf("shared store: got %d %s, want 421 nested_proxy", res.StatusCode, body)
			}
		}
		if executed.Load() != 0 || inner.logs.FilterField(zap.Error(chained.ErrNested)).Len() != 2 {
			t.Errorf("shared store: got %d executions and log %v, want no executions and 2 errors", executed.Load(), inner.logs.All())
		}
		for _, replayed := range []string{"", "true"} {
			if res, _ := separate.send(post("/pay", "k")); res.StatusCode != 200 || res.Header.Get("X-Idempotent-Replay") != replayed || executed.Load() != 1 {
				t.Errorf("separate stores: got %d %v after %d executions, want 200 with replay header %q after 1", res.StatusCode, res.Header, executed.Load(), replayed)
			}
		}
	}
}
