package lifecycle

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests server.status_path, the endpoint at which clients query the state of a key.

type keyStatus struct {
	State     string    `json:"state"`
	Status    int       `json:"status"`
	Completed time.Time `json:"completed_at"`
	NotStored bool      `json:"response_not_stored"`
}

// queryStatus queries the state of req's key. The query includes req's headers.
func queryStatus(t *testing.T, p *harness.Proxy, req harness.Request) keyStatus {
	t.Helper()
	res := p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency?route=payments", Key: req.Key, Header: req.Header})
	var s keyStatus
	if err := json.Unmarshal(res.Body, &s); err != nil || res.Status != 200 || res.Get("Content-Type") != "application/json" || res.Get("Cache-Control") != "no-store" {
		t.Fatalf("got\n%s\nwant an uncacheable 200 JSON response (decoding error: %v)", res, err)
	}
	if len(res.Values(harness.ReplayHeader)) > 0 || strings.Contains(string(res.Body), "execution") {
		t.Errorf("status endpoint leaks the recorded response:\n%s", res)
	}
	return s
}

func TestStatusReportsKeyState(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		p := harness.Start(t, harness.Config{
			Store: s, UpstreamURL: up.URL, Server: "status_path: /.idempotency",
			Routes: harness.AccountPaymentsRoute + "\n  - {name: orders, path: /orders, identity_header: X-Account, replay_scope_headers: []}",
		})
		req := harness.Request{Key: harness.NewKey(), Body: "x", Header: []string{"X-Account: account-0123456789", "Authorization: Bearer credential-0123456789"}}
		if got := queryStatus(t, p, req); got != (keyStatus{State: "free"}) {
			t.Errorf("before the request: got %+v, want free", got)
		}
		running := p.SendAsync(req)
		g.AwaitArrival(t)
		if got := queryStatus(t, p, req); got != (keyStatus{State: "in-progress"}) {
			t.Errorf("during the request: got %+v, want in-progress", got)
		}
		g.Open()
		first := running.Wait(t).WantFresh(t, 201)
		got := queryStatus(t, p, req)
		if got.State != "completed" || got.Status != 201 || time.Since(got.Completed).Abs() > time.Hour || got.NotStored {
			t.Errorf("after the request: got %+v, want completed with 201", got)
		}
		otherAccount, otherToken := req, req
		otherAccount.Header = []string{"X-Account: account-9876543210", req.Header[1]}
		otherToken.Header = []string{req.Header[0], "Authorization: Bearer another-0123456789"}
		for _, other := range []harness.Request{otherAccount, otherToken} {
			if got := queryStatus(t, p, other); got != (keyStatus{State: "free"}) {
				t.Errorf("other client: got %+v, want free", got)
			}
		}
		if res := p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency?route=orders", Key: req.Key, Header: req.Header[:1]}); !strings.Contains(string(res.Body), `"free"`) {
			t.Errorf("route without replay_scope_headers reveals a key that is bound to credentials:\n%s", res)
		}
		p.Send(t, req).WantReplayOf(t, first)

		up.SetHandler(harness.DropConnection())
		lost := req
		lost.Key = harness.NewKey()
		p.Send(t, lost).WantRejected(t, 502, "upstream_failed")
		if got := queryStatus(t, p, lost); got != (keyStatus{State: "unknown"}) {
			t.Errorf("after an upstream failure: got %+v, want unknown", got)
		}
		up.WantExecutions(t, 2)
		for state, n := range map[string]float64{"free": 3, "in-progress": 1, "completed": 1, "unknown": 1} {
			p.AwaitMetrics(t, map[string]float64{`status_requests_total{route="payments",state="` + state + `"}`: n})
		}
		p.AwaitLog(t, `"msg":"status"`, `"state":"completed"`, `"key_hash"`)
	})
}

// TestStatusQueryValidation verifies that a status query is validated like a guarded request, and
// that requests with any other method or path are forwarded to the upstream.
func TestStatusQueryValidation(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "status_path: /.idempotency",
		Routes: harness.AccountPaymentsRoute + "\n  - {name: orders, path: /orders, mode: off}\n  - {name: refunds, path: /refunds, mode: observe}",
	})
	get := func(query string, key string, header ...string) *harness.Response {
		t.Helper()
		return p.Send(t, harness.Request{Method: "GET", Target: "/.idempotency" + query, Key: key, Header: header})
	}
	get("", "key-1").WantRejected(t, 400, "bad_request")
	get("?route=orders", "key-1").WantRejected(t, 400, "bad_request")
	get("?route=not-a-route-at-all", "key-1").WantRejected(t, 400, "bad_request")
	get("?route=payments&route=refunds", "key-1").WantRejected(t, 400, "bad_request")
	get("?route=payments;x", "key-1").WantRejected(t, 400, "bad_request")
	get("?route=payments", "").WantRejected(t, 400, "missing_key")
	get("?route=payments", "key 1").WantRejected(t, 400, "invalid_key")
	get("?route=payments", "key-1").WantRejected(t, 400, "missing_identity")
	get("?route=payments", "key-1", "X-Account: account-0123456789", "X_Account: account-9876543210").WantRejected(t, 400, "bad_request")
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
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Server: "status_path: /.idempotency", Routes: "  - {name: old, path: /pay}"}
	req := withToken(harness.Request{Key: harness.NewKey()}, "a")
	first := harness.Start(t, cfg).Send(t, req).WantFresh(t, 201)
	cfg.Routes = harness.PaymentsRoute
	p := harness.Start(t, cfg)
	if got := queryStatus(t, p, req); got.State != "completed" || got.Status != 201 {
		t.Errorf("got %+v, want completed with 201", got)
	}
	if got := queryStatus(t, p, withToken(req, "b")); got.State != "free" {
		t.Errorf("other credentials got %+v, want free", got)
	}
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}
