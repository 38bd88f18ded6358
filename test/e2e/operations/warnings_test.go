package operations

import (
	"compress/gzip"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A watchedProxy has the README's route and a webhook route, both in one mode.
type watchedProxy struct {
	*harness.ControlledProxy
	up      *harness.Upstream
	observe bool
}

func forEachWatchedMode(t *testing.T, test func(*testing.T, watchedProxy)) {
	for _, mode := range []string{"enforce", "observe"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: default, mode: %[1]s, path: /, missing_header: pass-through, identity_header: Authorization, identity: {permanent: true}}
  - {name: hook, mode: %[1]s, path: /hook, preset: webhook, key_from: [{json: /id}]}`, mode)})
			test(t, watchedProxy{p, up, mode == "observe"})
		})
	}
}

// awaitIdle waits until all requests have been examined, which observe mode does in the background.
func (p watchedProxy) awaitIdle(t *testing.T) {
	t.Helper()
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="default"}`: 0, `in_flight{route="hook"}`: 0})
}

// wantWarnings checks the warnings in the status, and that the instance is healthy.
func (p watchedProxy) wantWarnings(t *testing.T, want string) {
	t.Helper()
	status := harness.DecodeControl[struct {
		Ready      bool
		Conditions []any
		Warnings   []struct {
			Route, Reason string
			Count         int
		} `json:"traffic_warnings"`
	}](t, p.Call(t, "GET", "/api/status", ""), 200, "")
	if fmt.Sprint(status.Warnings) != want || !status.Ready || len(status.Conditions) > 0 {
		t.Fatalf("got %+v, want a healthy instance with the warnings %s", status, want)
	}
}

func webhookEvent(id, data int) harness.Request {
	return harness.Request{Target: "/hook", Header: []string{"Content-Type: application/json; v=sekrit"}, Body: fmt.Sprintf(`{"id":"sekrit%d","data":%d}`, id, data)}
}

func TestTrafficRevealsWrongSetting(t *testing.T) {
	t.Parallel()
	const requests = 20
	for _, c := range []struct {
		reason, route, remedy string
		executions, count     int
		request               func(i int) harness.Request
	}{
		{"different_body", "hook", "key_from", 1, requests - 1, func(i int) harness.Request { return webhookEvent(1, i) }},
		{"similar_header", "default", "header_name", requests, requests, func(i int) harness.Request {
			name := []string{"X-sekrit-Idempotency-Key", "X-Idempotency-Key"}[i%2]
			return harness.Request{Header: []string{name + ": sekrit", "Authorization: Bearer sekrit"}}
		}},
		{"changing_identity", "default", "stable value", requests, requests - 1, func(i int) harness.Request {
			return harness.Request{Key: "sekrit", Header: []string{fmt.Sprint("Authorization: Acme-HMAC sekrit", i)}, Body: "sekrit"}
		}},
		{"missing_identity", "default", "route of its own", 0, requests, func(int) harness.Request { return harness.Request{Key: "sekrit"} }},
	} {
		t.Run(c.reason, func(t *testing.T) {
			forEachWatchedMode(t, func(t *testing.T, p watchedProxy) {
				for i := range requests {
					p.Send(t, c.request(i))
					p.awaitIdle(t)
				}
				if p.observe {
					p.up.WantExecutions(t, requests)
				} else {
					p.up.WantExecutions(t, c.executions)
				}
				p.wantWarnings(t, fmt.Sprintf("[{%s %s %d}]", c.route, c.reason, c.count))
				p.AwaitMetrics(t, map[string]float64{fmt.Sprintf("traffic_warnings_total{reason=%q,route=%q}", c.reason, c.route): float64(c.count)})
				p.AwaitLog(t, `"level":"warn"`, c.reason, c.remedy, "harmless")
				p.Stop()
				if log := strings.ToLower(p.Log.String()); strings.Count(log, "#traffic-warnings") != 1 || strings.Contains(log, "sekrit") {
					t.Errorf("want one warning and no client data in the log:\n%s", log)
				}
			})
		})
	}
}

// Each attempt of these clients begins without credentials, and gets a 401.
func TestChangingIdentityWithKeyFromSelector(t *testing.T) {
	t.Parallel()
	challenge := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Header.Get("Authorization") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}
	up := harness.NewUpstream(t, challenge)
	p := watchedProxy{ControlledProxy: harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: pay, path: /pay, missing_header: derive, key_from: [{xml: /pay/order}], fingerprint: {parts: [method, path]},
    identity_header: Authorization, identity: {permanent: true, on_missing: anonymous}}`})}
	pay := func(order, credentials string) *harness.Response {
		body := "<pay><order>" + order + "</order></pay>"
		p.Send(t, harness.Request{Body: body}).WantFresh(t, 401)
		return p.Send(t, harness.Request{Body: body, Header: []string{"Authorization: " + credentials}})
	}

	first := pay("1", "Basic ann").WantFresh(t, 200)
	pay("1", "Basic ann").WantReplayOf(t, first)
	pay("2", "Basic bob").WantFresh(t, 200)
	p.wantWarnings(t, "[]")

	pay("3", "Acme-Ticket first").WantFresh(t, 200)
	pay("3", "Acme-Ticket second").WantFresh(t, 200)
	p.wantWarnings(t, "[{pay changing_identity 1}]")
}

func TestMissingIdentityWarningNamesPath(t *testing.T) {
	t.Parallel()
	forEachWatchedMode(t, func(t *testing.T, p watchedProxy) {
		p.Send(t, harness.Request{Target: "/signup?token=sekrit", Key: "sekrit"})
		p.AwaitLog(t, `"method":"POST","path":"/signup","reason":"missing_identity"`)
	})
}

func TestDiscardedClientAddressRaisesWarning(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	for trusted, want := range map[string]string{"[private]": "[{ untrusted_proxy 2}]", "[loopback]": "[]", "[]": "[]"} {
		p := harness.StartWithControl(t, harness.Config{
			Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "trusted_proxies: " + trusted, Routes: harness.PaymentsRoute,
		})
		header := []string{"X-Forwarded-For: 203.0.113.7"}
		for _, req := range []harness.Request{{Key: harness.NewKey(), Header: header}, {Target: "/other", Header: header}, {Target: "/other"}} {
			p.Send(t, req).WantFresh(t, 201)
		}
		watchedProxy{p, up, false}.wantWarnings(t, want)
	}
}

func TestReplayedServerErrorRaisesWarning(t *testing.T) {
	t.Parallel()
	forEachWatchedMode(t, func(t *testing.T, p watchedProxy) {
		for _, status := range []int{402, 402, 500, 500} {
			p.wantWarnings(t, "[]")
			p.up.SetHandler(harness.Text(status, "failed"))
			p.Send(t, harness.Request{Key: fmt.Sprint("sekrit", status), Header: []string{"Authorization: Bearer sekrit"}})
			p.awaitIdle(t)
		}
		p.wantWarnings(t, "[{default replayed_error 1}]")
		p.AwaitLog(t, "replayed_error", "release_if")
	})
}

// startClosingUpstream returns the address of an upstream that closes a connection instead of
// responding to the first payment, and to any payment on a reused connection.
func startClosingUpstream(t *testing.T) string {
	t.Helper()
	type connKey struct{}
	type conn struct {
		net.Conn
		used atomic.Bool
	}
	var started atomic.Bool
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/upload" { // see testenv.KeepBusy
			return
		}
		c, _ := r.Context().Value(connKey{}).(*conn)
		closes := c.used.Swap(true) || !started.Swap(true)
		if closes && r.Method == http.MethodPost {
			_ = c.Close()
		}
	}))
	server.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(ctx, connKey{}, &conn{Conn: c})
	}
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestOnlyReusedConnectionRaisesWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ scheme, mode string }{{"http", "enforce"}, {"http", "observe"}, {"h2c", "enforce"}} {
		t.Run(c.scheme+" "+c.mode, func(t *testing.T) {
			t.Parallel()
			p := watchedProxy{ControlledProxy: harness.StartWithControl(t, harness.Config{
				Store: harness.MemoryStore(), UpstreamURL: c.scheme + "://" + startClosingUpstream(t), Upstream: "health_path: none",
				Routes: "\n  - {name: pay, path: /pay, mode: " + c.mode + "}",
			})}
			testenv.KeepBusy(t, p.Addr)
			for _, want := range []string{"[]", "[{pay reused_connection 1}]"} {
				harness.Eventually(t, "a connection to close", func() bool { return p.Send(t, harness.Request{Key: harness.NewKey()}).Status == 502 })
				p.wantWarnings(t, want)
			}
			p.AwaitLog(t, "reused_connection", "idemproxy pause", "keep_alive: false")
		})
	}
}

// Ten clients number their keys in the same way, and send every request three times, concurrently.
func TestCorrectTrafficRaisesNoWarning(t *testing.T) {
	t.Parallel()
	forEachWatchedMode(t, func(t *testing.T, p watchedProxy) {
		const rounds = 100
		for i := range rounds {
			key := fmt.Sprint("invoice-", i/10)
			payment := harness.Request{Key: key, Body: fmt.Sprint("amount=", i), Header: []string{fmt.Sprint("Authorization: Bearer client", i%10), "X-Idempotency-Key: " + key}}
			var pending []harness.Pending
			for range 3 {
				pending = append(pending, p.SendAsync(payment), p.SendAsync(webhookEvent(i, i)), p.SendAsync(harness.Request{Target: "/login"}))
			}
			for _, response := range pending {
				response.Wait(t)
			}
		}
		p.awaitIdle(t)
		if p.observe {
			p.up.WantExecutions(t, 9*rounds)
		} else {
			p.up.WantExecutions(t, 5*rounds) // a payment, an event, and three logins
		}
		p.wantWarnings(t, "[]")
	})
}

func TestErrorInSuccessRaisesWarning(t *testing.T) {
	t.Parallel()
	compressed := func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Encoding", "gzip")
		z := gzip.NewWriter(w)
		fmt.Fprint(z, `{"data": null, "errors": [{"message": "sekrit"}]}`)
		z.Close()
	}
	forEachWatchedMode(t, func(t *testing.T, p watchedProxy) {
		send := func(h harness.Handler) {
			p.up.SetHandler(h)
			p.Send(t, harness.Request{Key: harness.NewKey(), Header: []string{"Authorization: Bearer sekrit"}})
			p.awaitIdle(t)
		}
		warnings := func() float64 {
			return p.Metric(t, `idemproxy_traffic_warnings_total{reason="error_in_success",route="default"}`)
		}
		// Only one body in each 100 ms is parsed, so each response is repeated for longer.
		wantSilence := func(h harness.Handler) {
			t.Helper()
			for range 3 {
				time.Sleep(60 * time.Millisecond)
				send(h)
			}
			p.wantWarnings(t, "[]")
		}
		wantSilence(harness.Text(200, `{"error": null, "errors": [], "result": {"error": "sekrit"}}`))
		wantSilence(harness.Text(402, `{"error": "sekrit"}`))
		for _, h := range []harness.Handler{harness.Text(200, `{"id": 1, "error": ["sekrit"]}`), compressed} {
			before := warnings()
			harness.Eventually(t, "a warning", func() bool { send(h); return warnings() > before })
		}
		p.AwaitLog(t, "error_in_success", "set error_if")

		p.Config.Defaults = "error_if: []"
		p.Reconfigure(t, p.Config)
		p.AwaitReloads(t, "success", 1)
		wantSilence(compressed)
		if strings.Contains(p.Log.String(), "sekrit") {
			t.Error("the log has a part of a body")
		}
	})
}
