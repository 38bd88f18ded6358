package migrate

import (
	"fmt"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Both stores have an unknown outcome for one request. While a retry looks up the one in the new store, the
// original response reaches the old store. The retry must not add a second record.
func TestOriginalIsRecordedInOtherStoreDuringLookup(t *testing.T) {
	routes := fmt.Sprintf(`
  - {name: payments, path: /pay, methods: [POST], lease: %v, response_timeout: 5m, reference: {json: /id},
     on_unknown_outcome: reconcile, reconcile: {url: "/find?id={reference}", items: /data, match: /id, status: 201}}`, harness.ShortLease)
	harness.ForEachSharedStore(t, func(t *testing.T, old harness.Store) {
		m, req := newMigration(t, old, harness.RedisStore(t), routes, routes), payment("/pay")
		holder, other := m.startSteps(t)
		claim, lookup := harness.NewGate(t), harness.NewGate(t)
		var armed atomic.Bool
		shim := newShim(t, m.next.Store.Addr)
		shim.OnRequest = func(data []byte) bool {
			if harness.IsClaimSwap(data) && armed.Swap(false) {
				claim.Wait()
			}
			return true
		}
		listen(t, shim)
		cfg := m.step2(t)
		cfg.Store = cfg.Store.Via(shim.Addr(), harness.Timeout)
		crashing := harness.Start(t, cfg)

		// The claim of a killed instance reaches the new store after the holder has forwarded the request.
		armed.Store(true)
		crashing.SendAsync(req)
		claim.AwaitArrival(t)
		crashing.Kill()
		finish := m.hold(t, holder.Proxy, req)
		resume := holder.Suspend()
		claim.Open()
		harness.Eventually(t, "both leases to expire", func() bool { return len(other.ListKeys(t, "state=unknown")) == 2 })

		m.SetHandler(harness.Gated(lookup, harness.Text(200, `{"data":[`+req.Body+`]}`)))
		retry := other.SendAsync(req)
		lookup.AwaitArrival(t)
		resume()
		original := finish()
		other.SendUntilFinal(t, req).WantReplayOf(t, original)
		lookup.Open()
		overtaken := retry.Wait(t)

		for _, res := range harness.SendToEach(t, req, holder.Proxy, other.Proxy) {
			res.WantReplayOf(t, original)
		}
		overtaken.WantRejected(t, 503, "outcome_unknown")
		m.WantBodyExecutions(t, req.Body, 1)
	})
}
