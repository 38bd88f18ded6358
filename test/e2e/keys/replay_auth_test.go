package keys

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests replay_auth, which withholds replays from clients that are no longer authorized.

// startWithReplayAuth starts a proxy whose payments route calls the auth server to authorize each
// replay. It appends extraSettings to the replay_auth settings.
func startWithReplayAuth(t *testing.T, up, auth *harness.Upstream, extraSettings string) *harness.Proxy {
	t.Helper()
	return harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: payments, path: "/pay/{rest...}", max_response_body: 1KiB, replay_auth: {url: "%s/check?for=pay"%s}}
  - {name: quiet, path: /quiet}`, auth.URL, extraSettings)})
}

func paymentRequest(key string, header ...string) harness.Request {
	return harness.Request{Target: "/pay/a%2Fb?x=1&y=2", Key: key, Body: "amount=123456", Header: append([]string{"Authorization: Bearer credential-0123456789"}, header...)}
}

func TestRevokedPermissionStopsReplays(t *testing.T) {
	t.Parallel()
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstream(t, harness.Text(204, ""))
	p := startWithReplayAuth(t, up, auth, "")
	k := harness.NewKey()
	first := p.Send(t, paymentRequest(k)).WantFresh(t, 201)
	auth.WantExecutions(t, 0) // the auth server is called only for replays
	p.Send(t, paymentRequest(k)).WantReplayOf(t, first)
	auth.WantExecutions(t, 1)

	// The auth server's denial is relayed to the client, regardless of the status code.
	for _, response := range []harness.Handler{
		func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Add("Set-Cookie", "a=1")
			w.Header().Add("Set-Cookie", "b=2")
			w.Header().Set("WWW-Authenticate", `Bearer error="insufficient_scope"`)
			w.Header().Set("X-Idempotent-Replay", "true")
			w.WriteHeader(403)
			_, _ = w.Write([]byte("your account is closed"))
		},
		func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Location", "/login")
			w.WriteHeader(302)
		},
		harness.Text(401, "who are you?"), harness.Text(404, ""), harness.Text(500, "no"), harness.Text(503, strings.Repeat("x", 1<<20)),
	} {
		auth.SetHandler(response)
		direct, err := harness.RoundTrip(auth.Addr, harness.Request{Method: "GET", Target: "/check"})
		if err != nil {
			t.Fatal(err)
		}
		got := p.Send(t, paymentRequest(k)).WantFresh(t, direct.Status)
		if !bytes.Equal(got.Body, direct.Body) {
			t.Errorf("status %d: got body %.100q, want %.100q", got.Status, got.Body, direct.Body)
		}
		for _, name := range []string{"Set-Cookie", "WWW-Authenticate", "Location", "Content-Type"} {
			if got, want := got.Values(name), direct.Values(name); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
		}
	}
	up.WantExecutions(t, 1)
	auth.SetHandler(harness.Text(200, "welcome"))
	p.Send(t, paymentRequest(k)).WantReplayOf(t, first)
	// the upstream authorizes new requests itself
	p.Send(t, paymentRequest(harness.NewKey())).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	p.AwaitMetrics(t, map[string]float64{
		`replay_auths_total{result="allowed",route="payments"}`:     2,
		`replay_auths_total{result="denied",route="payments"}`:      6,
		`replay_auths_total{result="unavailable",route="payments"}`: 0,
		`rejects_total{reason="denied",route="payments"}`:           6,
	})
	p.AwaitLog(t, `"replay_auth":"denied"`)
}

// TestReplayAuthRequest verifies that the proxy describes the client's request to the auth server
// in forward-auth headers, and that the client can't spoof those headers.
func TestReplayAuthRequest(t *testing.T) {
	t.Parallel()
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstream(t, harness.Text(200, ""))
	p := startWithReplayAuth(t, up, auth, "")
	k := harness.NewKey()
	r := paymentRequest(k, "X-Forwarded-Uri: /public", "X-Forwarded-Method: GET", "X-Original-URL: http://service.example/public", "X_Forwarded_Uri: /public", "X_Original_URL: /public",
		"X.Forwarded.Uri: /public", "X~Original+URL: /public", "X.Trace: 1",
		"Cookie: c=1", "X-Hop: 1", "Connection: X-Hop, keep-alive, Idempotency-Key", "TE: trailers", "Accept: text/plain", "Expect: ")
	first := p.Send(t, r).WantFresh(t, 201)
	p.Send(t, r).WantReplayOf(t, first)
	got := auth.Last(t)
	if got.Method != "GET" || got.Target != "/check?for=pay" || got.Host != auth.Addr || len(got.Body) > 0 {
		t.Errorf("got %s %s for host %s with %d body bytes, want a GET of the configured URL without a body", got.Method, got.Target, got.Host, len(got.Body))
	}
	for name, want := range map[string]string{
		"Authorization": "Bearer credential-0123456789", "Cookie": "c=1", "Accept": "text/plain", "Idempotency-Key": k,
		"X-Forwarded-Method": "POST", "X-Forwarded-Uri": "/pay/a%2Fb?x=1&y=2", "X-Forwarded-Host": "service.example", "X-Forwarded-Proto": "http", "X-Forwarded-For": "127.0.0.1",
		"X-Original-Method": "POST", "X-Original-Uri": "/pay/a%2Fb?x=1&y=2", "X-Original-Url": "http://service.example/pay/a%2Fb?x=1&y=2",
		"X-Hop": "", "Te": "", "Connection": "", "Content-Length": "", "Expect": "", "Transfer-Encoding": "", "X_forwarded_uri": "", "X_original_url": "",
		"X.Forwarded.Uri": "", "X~Original+URL": "", "X.Trace": "1",
	} {
		if values := got.Header.Values(name); strings.Join(values, "|") != want {
			t.Errorf("%s: got %q, want %q", name, values, want)
		}
	}
}

func TestReplayAuthUnavailable(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstreamOnPort(t, testenv.FreePort(), harness.Text(204, ""))
	p := startWithReplayAuth(t, up, auth, ", timeout: 6s")
	k := harness.NewKey()
	first := p.Send(t, paymentRequest(k)).WantFresh(t, 201)
	for name, response := range map[string]harness.Handler{
		"slow":         harness.Gated(g, harness.Text(204, "")),
		"dropped":      harness.DropConnection(),
		"too large":    harness.Text(403, strings.Repeat("x", 1<<20+1)),
		"truncated":    harness.Hijack("HTTP/1.1 403 Forbidden\r\nContent-Length: 100\r\n\r\nhalf"),
		"101, closed":  harness.Hijack("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"),
		"101, stalled": upgradeAndStall(g),
		"not HTTP":     harness.Hijack("hello\r\n\r\n"),
	} {
		t.Log(name)
		auth.SetHandler(response)
		p.Send(t, paymentRequest(k)).WantRejected(t, 503, "replay_auth_unavailable")
	}
	g.Open()
	auth.SetHandler(harness.Text(204, ""))
	p.Send(t, paymentRequest(k)).WantReplayOf(t, first)
	auth.Server.Close()
	p.Send(t, paymentRequest(k)).WantRejected(t, 503, "replay_auth_unavailable")
	p.Send(t, paymentRequest(harness.NewKey())).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	p.AwaitMetrics(t, map[string]float64{`replay_auths_total{result="unavailable",route="payments"}`: 8})
}

// upgradeAndStall returns a handler that sends a 101 response and then waits for g to open.
func upgradeAndStall(g *harness.Gate) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		_, _ = conn.Write([]byte("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"))
		g.Wait()
	}
}

// TestReplayAuthCoverage verifies that a response_not_stored rejection requires authorization,
// because it reveals information about the original response. The key_reuse and replay_scope
// rejections don't require authorization.
func TestReplayAuthCoverage(t *testing.T) {
	t.Parallel()
	up, auth := harness.NewUpstream(t, harness.Text(200, strings.Repeat("x", 2000))), harness.NewUpstream(t, harness.Text(403, "no"))
	p := startWithReplayAuth(t, up, auth, "")
	large := harness.NewKey()
	p.Send(t, paymentRequest(large)).WantFresh(t, 200)
	p.Send(t, paymentRequest(large)).WantFresh(t, 403)
	auth.SetHandler(harness.Text(204, ""))
	p.Send(t, paymentRequest(large)).WantRejected(t, 409, "response_not_stored")
	auth.WantExecutions(t, 2)

	other := paymentRequest(large)
	other.Body = "amount=654321"
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	other = paymentRequest(large)
	other.Header = nil
	p.Send(t, other).WantRejected(t, 409, "replay_scope")
	p.SendAndReplay(t, harness.Request{Target: "/quiet", Key: harness.NewKey()}, 200)
	auth.WantExecutions(t, 2)
}
