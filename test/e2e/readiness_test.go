package e2e

import (
	"strings"
	"testing"
)

// waitStore waits until the proxy is ready and reports no problem with its store.
func (p *proxy) waitStore() {
	p.t.Helper()
	p.waitReady()
	p.counted(p.t, map[string]float64{"store_unavailable": 0})
}

// reportsStoreOutage waits until /readyz mentions the store, and checks that the proxy stays ready.
func (p *proxy) reportsStoreOutage() {
	p.t.Helper()
	eventually(p.t, "reporting the store outage", func() bool {
		res, err := exchange(p.admin, request{method: "GET", target: "/readyz"})
		if err != nil || res.status != 200 {
			p.t.Fatalf("/readyz during a store outage: %v\n%s", err, res)
		}
		return strings.HasPrefix(string(res.body), "ready, but the store")
	})
}

func TestStoreOutageDoesNotAffectReadiness(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		up := newUpstream(t, created)
		p := startControlled(t, setup{store: s, upstream: up.url, routes: payments})
		strict := start(t, setup{store: s, upstream: up.url, routes: payments, admin: "ready_requires_store: true"})
		srv.kill()
		p.reportsStoreOutage()
		eventually(t, "not ready", func() bool { return strict.probe("/readyz") == 503 })
		p.counted(t, map[string]float64{"store_unavailable": 1, "not_ready": 0})
		status := told[struct {
			Ready    bool
			Troubles []struct{ Code string }
		}](t, p.ask(t, "GET", "/api/status", ""), 200, "")
		if !status.Ready || len(status.Troubles) != 1 || status.Troubles[0].Code != "store" {
			t.Errorf("status %+v, want ready with a store problem", status)
		}
		p.send(t, request{method: "GET"}).fresh(t, 201)
		p.send(t, request{key: newKey()}).refused(t, 503, "store_unavailable")
		up.saw(t, 1)
		srv.start()
		p.waitStore()
		strict.waitReady()
	})
}

// An emergency switch ends the wait for the store, and undoing it does not make the instance unready.
func TestReadinessWithoutFailClosedRoutes(t *testing.T) {
	t.Parallel()
	for _, setting := range []string{"mode: observe", "mode: off", "on_store_failure: pass-through"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			up := newUpstream(t, created)
			closed := setup{store: redisVia(local(freePort()), storeTimeout), upstream: up.url, routes: payments, unready: true}
			open := closed
			open.defaults = setting
			start(t, open).reportsStoreOutage()

			p := start(t, closed)
			p.counted(t, map[string]float64{"not_ready": 1})
			p.configure(t, open)
			p.counted(t, map[string]float64{"not_ready": 0})
			p.send(t, request{key: newKey()}).fresh(t, 201)
			p.configure(t, closed)
			p.reloaded(t, "ok", 2)
			p.reportsStoreOutage()
			up.saw(t, 1)
		})
	}
}

func TestFullStoreCountsAsReached(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, redisVia(startProcess(t, "--maxmemory", "1").addr(), storeTimeout), created, payments)
	p.reportsStoreOutage()
	p.send(t, request{key: newKey()}).refused(t, 503, "store_unavailable")
	up.saw(t, 0)
}
