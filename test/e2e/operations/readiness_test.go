package operations

import (
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestStoreOutageDoesNotAffectReadiness(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewUpstream(t, harness.Created)
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		strict := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Admin: "ready_requires_store: true"})
		srv.Kill()
		p.AwaitStoreOutage()
		harness.Eventually(t, "not ready", func() bool { return strict.Probe("/readyz") == 503 })
		p.AwaitMetrics(t, map[string]float64{"store_unavailable": 1, "not_ready": 0})
		status := harness.DecodeControl[struct {
			Ready      bool
			Conditions []struct{ Code string }
		}](t, p.Call(t, "GET", "/api/status", ""), 200, "")
		if !status.Ready || len(status.Conditions) != 1 || status.Conditions[0].Code != "store" {
			t.Errorf("got status %+v, want ready with a store condition", status)
		}
		p.Send(t, harness.Request{Method: "GET"}).WantFresh(t, 201)
		p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
		up.WantExecutions(t, 1)
		srv.Restart()
		p.AwaitStore()
		strict.AwaitReady()
	})
}

// An instance that is waiting for its store becomes ready as soon as a reload removes the last
// fail-closed route. The instance stays ready when the change is reverted.
func TestReadinessWithoutFailClosedRoutes(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"mode: observe", "mode: off", "on_store_failure: pass-through"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			closed := harness.Config{Store: harness.RedisStoreAt(testenv.FreeAddr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true}
			open := closed
			open.Defaults = setting
			harness.Start(t, open).AwaitStoreOutage()

			p := harness.Start(t, closed)
			p.AwaitMetrics(t, map[string]float64{"not_ready": 1})
			p.Reconfigure(t, open)
			p.AwaitMetrics(t, map[string]float64{"not_ready": 0})
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
			p.Reconfigure(t, closed)
			p.AwaitReloads(t, "success", 2)
			p.AwaitStoreOutage()
			up.WantExecutions(t, 1)
		})
	}
}

func TestFullStoreCountsAsReached(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(testenv.StartRedis(t, "--maxmemory", "1").Addr(), harness.StoreTimeout), harness.Created, harness.PaymentsRoute)
	p.AwaitStoreOutage()
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
	up.WantExecutions(t, 0)
}
