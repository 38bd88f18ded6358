package integration

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// documentedBalancer returns nginx with the upstream block of the reverse proxy guide. Its first
// server is the one that start is given.
func documentedBalancer(t *testing.T, second string) otherProxy {
	t.Helper()
	o := documentedNginx(t)
	block := strings.Replace(guideSnippet(t, "(?s)```nginx[^\n]*\n(upstream .*?)```"), "127.0.0.1:8081", second, 1)
	o.config = strings.NewReplacer(
		"upstream next {", block+"upstream next {",
		"proxy_pass http://TO;", guideSnippet(t, "first line to `([^`]+)`"),
	).Replace(o.config)
	return o
}

// TestDocumentedNginxUpstream checks that two instances replay each other's responses, and that
// either one can serve alone.
func TestDocumentedNginxUpstream(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	config := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	first, second := harness.Start(t, config), harness.Start(t, config)
	from := testenv.FreeAddr()
	documentedBalancer(t, second.Addr).start(t, from, first.Addr)

	executions := 0
	payTwice := func() {
		t.Helper()
		req := harness.Request{Key: harness.NewKey()}
		original, err := harness.RoundTrip(from, req)
		if err != nil {
			t.Fatal(err)
		}
		original.WantFresh(t, 201)

		retry, err := harness.RoundTrip(from, req)
		if err != nil {
			t.Fatal(err)
		}
		retry.WantReplayOf(t, original)
		executions++
		up.WantExecutions(t, executions)
	}

	payTwice()
	first.Stop()
	payTwice()
	first.Relaunch()
	second.Stop()
	payTwice()
}

// Every instance gives the same 5xx for a key, so an nginx that retries it would eject them all.
// The upstream block of the reverse proxy guide prevents that.
func TestNginxEjectsNoInstance(t *testing.T) {
	t.Parallel()
	// start returns a client of nginx, which balances two instances and retries their errors.
	start := func(t *testing.T, first harness.Handler) (*harness.Upstream, *harness.Proxy) {
		up := harness.NewUpstream(t, first)
		config := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Defaults: "in_flight: reject, in_flight_status: 503"}
		p, other := harness.Start(t, config), harness.Start(t, config)
		o := documentedBalancer(t, other.Addr)
		o.config = strings.Replace(o.config, "location / {", "location / { proxy_next_upstream error http_500 http_503 non_idempotent;", 1)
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
