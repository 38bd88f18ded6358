package lifecycle

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// These tests are about server.status_path, where clients ask what is known of a key.

type standing struct {
	State     string    `json:"state"`
	Status    int       `json:"status"`
	Completed time.Time `json:"completed_at"`
	NotStored bool      `json:"response_not_stored"`
}

// queryStatus asks about a request's key, with the headers of that request.
func queryStatus(t *testing.T, p *harness.Proxy, req harness.Request) standing {
	t.Helper()
	res := p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency?route=payments", Key: req.Key, Header: req.Header})
	var s standing
	if err := json.Unmarshal(res.Body, &s); err != nil || res.Status != 200 || res.Get("Content-Type") != "application/json" || res.Get("Cache-Control") != "no-store" {
		t.Fatalf("%v, want a 200 with JSON:\n%s", err, res)
	}
	if len(res.Values(harness.ReplayHeader)) > 0 || strings.Contains(string(res.Body), "execution") {
		t.Errorf("it tells the recorded response:\n%s", res)
	}
	return s
}

func TestStatusForClients(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		p := harness.Start(t, harness.Config{
			Store: s, UpstreamURL: up.URL, Server: "status_path: /.idempotency",
			Routes: harness.AccountPaymentsRoute + "\n  - {name: orders, path: /orders, identity_header: X-Account, replay_scope_headers: []}",
		})
		mine := harness.Request{Key: harness.NewKey(), Body: "x", Header: []string{"X-Account: account-0123456789", "Authorization: Bearer credential-0123456789"}}
		if got := queryStatus(t, p, mine); got != (standing{State: "free"}) {
			t.Errorf("before: %+v", got)
		}
		running := p.SendAsync(mine)
		g.AwaitArrival(t)
		if got := queryStatus(t, p, mine); got != (standing{State: "in-progress"}) {
			t.Errorf("while it runs: %+v", got)
		}
		g.Open()
		first := running.Wait(t).WantFresh(t, 201)
		got := queryStatus(t, p, mine)
		if got.State != "completed" || got.Status != 201 || time.Since(got.Completed).Abs() > time.Hour || got.NotStored {
			t.Errorf("after: %+v", got)
		}
		stranger, changed := mine, mine
		stranger.Header = []string{"X-Account: account-9876543210", mine.Header[1]}
		changed.Header = []string{mine.Header[0], "Authorization: Bearer another-0123456789"}
		for _, other := range []harness.Request{stranger, changed} {
			if got := queryStatus(t, p, other); got != (standing{State: "free"}) {
				t.Errorf("another's: %+v", got)
			}
		}
		if res := p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency?route=orders", Key: mine.Key, Header: mine.Header[:1]}); !strings.Contains(string(res.Body), `"free"`) {
			t.Errorf("a route that is not bound to credentials tells of one that is:\n%s", res)
		}
		p.Send(t, mine).WantReplayOf(t, first)

		up.SetHandler(harness.DropConnection())
		lost := mine
		lost.Key = harness.NewKey()
		p.Send(t, lost).WantRejected(t, 502, "upstream_failed")
		if got := queryStatus(t, p, lost); got != (standing{State: "unknown"}) {
			t.Errorf("unknown: %+v", got)
		}
		up.WantExecutions(t, 2)
		for state, n := range map[string]float64{"free": 3, "in-progress": 1, "completed": 1, "unknown": 1} {
			p.AwaitMetrics(t, map[string]float64{`status_requests_total{route="payments",state="` + state + `"}`: n})
		}
		p.AwaitLog(t, `"msg":"status"`, `"state":"completed"`, `"key_hash"`)
	})
}

// A question is checked as a request would be; what is no question is the upstream's.
func TestStatusIsChecked(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "status_path: /.idempotency",
		Routes: harness.AccountPaymentsRoute + "\n  - {name: orders, path: /orders, mode: off}\n  - {name: refunds, path: /refunds, mode: observe}",
	})
	ask := func(query string, key string, header ...string) *harness.Response {
		t.Helper()
		return p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency" + query, Key: key, Header: header})
	}
	ask("", "key-1").WantRejected(t, 400, "bad_request")
	ask("?route=orders", "key-1").WantRejected(t, 400, "bad_request")
	ask("?route=not-a-route-at-all", "key-1").WantRejected(t, 400, "bad_request")
	ask("?route=payments&route=refunds", "key-1").WantRejected(t, 400, "bad_request")
	ask("?route=payments;x", "key-1").WantRejected(t, 400, "bad_request")
	ask("?route=payments", "").WantRejected(t, 400, "missing_key")
	ask("?route=payments", "key 1").WantRejected(t, 400, "invalid_key")
	ask("?route=payments", "key-1").WantRejected(t, 400, "missing_identity")
	ask("?route=payments", "key-1", "X-Account: account-0123456789", "X_Account: account-9876543210").WantRejected(t, 400, "bad_request")
	up.WantExecutions(t, 0)
	p.Send(t, harness.Request{Method: "POST", Target: "/.idempotency"}).WantFresh(t, 201)
	p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency/x"}).WantFresh(t, 201)
	up.WantExecutions(t, 2)

	plain := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	plain.Send(t, harness.Request{Method: "GET", Target: "/.idempotency", Key: "key-1"}).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

func TestStatusAfterRouteIsRenamed(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	conf := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Server: "status_path: /.idempotency", Routes: "  - {name: old, path: /pay}"}
	req := withAccount(harness.Request{Key: harness.NewKey()}, "a")
	first := harness.Start(t, conf).Send(t, req).WantFresh(t, 201)
	conf.Routes = harness.PaymentsRoute
	p := harness.Start(t, conf)
	if got := queryStatus(t, p, req); got.State != "completed" || got.Status != 201 {
		t.Errorf("got %+v, want completed with 201", got)
	}
	if got := queryStatus(t, p, withAccount(req, "b")); got.State != "free" {
		t.Errorf("other credentials got %+v, want free", got)
	}
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}
