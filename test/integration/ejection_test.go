package integration

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Every instance gives the same 5xx for a key, so an nginx that retries it would eject them all.
// The server option of the reverse proxy guide prevents that.
func TestNginxEjectsNoInstance(t *testing.T) {
	t.Parallel()
	// start returns a client of nginx, which balances two instances and retries their errors.
	start := func(t *testing.T, first harness.Handler) (*harness.Upstream, *harness.Proxy) {
		up := harness.NewUpstream(t, first)
		config := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Defaults: "in_flight: reject, in_flight_status: 503"}
		p, other := harness.Start(t, config), harness.Start(t, config)
		o, options := documentedNginx(t), guideSnippet(t, "nginx: add `([^`]+)` to each `server`")
		o.config = strings.NewReplacer(
			"server TO;", "server TO "+options+"; server "+other.Addr+" "+options+";",
			"proxy_pass http://TO;", "proxy_pass http://next; proxy_next_upstream error http_500 http_503 non_idempotent;",
		).Replace(o.config)
		from := testenv.FreeAddr()
		o.start(t, from, p.Addr)
		p.Addr = from
		return up, p
	}
	wantAvailable := func(t *testing.T, up *harness.Upstream, p *harness.Proxy) {
		t.Helper()
		up.SetHandler(harness.Created)
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		up.WantExecutions(t, 2)
	}

	t.Run("replayed 500", func(t *testing.T) {
		t.Parallel()
		up, p := start(t, harness.Text(500, "failed"))
		req := harness.Request{Key: harness.NewKey()}
		for range 2 {
			if res := p.Send(t, req); res.Status != 500 || res.Get(harness.ReplayHeader) != "true" {
				t.Fatalf("got\n%s\nwant a replayed 500", res)
			}
		}
		wantAvailable(t, up, p)
	})
	t.Run("503 in_progress", func(t *testing.T) {
		t.Parallel()
		g := harness.NewGate(t)
		up, p := start(t, harness.Gated(g, harness.Created))
		req := harness.Request{Key: harness.NewKey()}
		first := p.SendAsync(req)
		g.AwaitArrival(t)
		for range 2 {
			p.Send(t, req).WantRejected(t, 503, "in_progress")
		}
		wantAvailable(t, up, p)
		g.Open()
		first.Wait(t).WantFresh(t, 201)
	})
}
