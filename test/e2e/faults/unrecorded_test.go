package faults

import (
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestUnrecordedResponsesOutliveLease keeps the store down for longer than the lease. All responses
// must be recorded once the store recovers. Until they are, a retry may get in_progress, but never
// outcome_unknown.
func TestUnrecordedResponsesOutliveLease(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		p, other := harness.Start(t, cfg), harness.Start(t, cfg)
		reqs, running := make([]harness.Request, 20), make([]harness.Pending, 20)
		for i := range reqs {
			reqs[i] = harness.Request{Target: []string{"/hold", "/release"}[i%2], Key: harness.NewKey(), Body: "x"}
			running[i] = p.SendAsync(reqs[i])
			g.AwaitArrival(t)
		}
		srv.Kill()
		killed := time.Now()
		g.Open()
		var originals []*harness.Response
		for _, d := range running {
			originals = append(originals, d.Wait(t).WantFresh(t, 201))
		}
		p.AwaitMetrics(t, map[string]float64{`unrecorded_responses{route="hold"}`: 10, `unrecorded_responses{route="release"}`: 10})
		// unrecorded responses count toward limits.max_buffered_bytes
		p.AwaitMetricAtLeast(t, "buffered_bytes", 20*16<<10)
		p.AwaitLog(t, "store is not acknowledging responses")
		harness.Eventually(t, "the leases have expired", func() bool { return time.Since(killed) > 2*harness.ShortLease })
		srv.Restart()
		for i, req := range reqs {
			p.SendUntilFinal(t, req).WantReplayOf(t, originals[i])
		}
		for i, req := range reqs {
			other.SendUntilFinal(t, req).WantReplayOf(t, originals[i]) // each instance reconnects at its own pace
			up.WantKeyExecutions(t, req.Key, 1)
		}
		p.AwaitMetrics(t, map[string]float64{`unrecorded_responses{route="hold"}`: 0, `unrecorded_responses{route="release"}`: 0, "buffered_bytes": 0})
	})
}

// TestShutdownLogsUnrecordedResponses stops an instance during a store outage and verifies that the
// instance logs which responses were lost.
func TestShutdownLogsUnrecordedResponses(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Server: "shutdown_grace: 300ms", Routes: harness.PaymentsRoute})
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		d, g := harness.StartInFlight(t, p, up, req)
		srv.Kill()
		g.Open()
		d.Wait(t).WantFresh(t, 201)
		p.Stop()
		p.AwaitLog(t, "gave up storing the result", `"route":"payments"`, `"key_hash":"`)
	})
}
