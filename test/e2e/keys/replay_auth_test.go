package keys

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// These tests are about replay_auth: who may not have a response any more gets none.

// asking is a proxy whose payments ask this service before a replay.
func asking(t *testing.T, up, auth *harness.Upstream, more string) *harness.Proxy {
	t.Helper()
	return harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: payments, path: "/pay/{rest...}", max_response_body: 1KiB, replay_auth: {url: "%s/check?for=pay"%s}}
  - {name: quiet, path: /quiet}`, auth.URL, more)})
}

func paying(key string, header ...string) harness.Request {
	return harness.Request{Target: "/pay/a%2Fb?x=1&y=2", Key: key, Body: "amount=123456", Header: append([]string{"Authorization: Bearer credential-0123456789"}, header...)}
}

func TestAPermissionTakenAwayStopsReplays(t *testing.T) {
	t.Parallel()
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstream(t, harness.Text(204, ""))
	p := asking(t, up, auth, "")
	k := harness.NewKey()
	first := p.Send(t, paying(k)).WantFresh(t, 201)
	auth.WantExecutions(t, 0) // only replays ask
	p.Send(t, paying(k)).WantReplayOf(t, first)
	auth.WantExecutions(t, 1)

	// The response of the service is the client's, whatever it is.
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
		got := p.Send(t, paying(k)).WantFresh(t, direct.Status)
		if !bytes.Equal(got.Body, direct.Body) {
			t.Errorf("%d: another body: %.100q", got.Status, got.Body)
		}
		for _, name := range []string{"Set-Cookie", "WWW-Authenticate", "Location", "Content-Type"} {
			if got, want := got.Values(name), direct.Values(name); !slices.Equal(got, want) {
				t.Errorf("%s: %q, want %q", name, got, want)
			}
		}
	}
	up.WantExecutions(t, 1)
	auth.SetHandler(harness.Text(200, "welcome"))
	p.Send(t, paying(k)).WantReplayOf(t, first)
	p.Send(t, paying(harness.NewKey())).WantFresh(t, 201) // permission to act is the service's own to check
	up.WantExecutions(t, 2)
	p.AwaitMetrics(t, map[string]float64{
		`replay_auths_total{result="allowed",route="payments"}`:     2,
		`replay_auths_total{result="denied",route="payments"}`:     6,
		`replay_auths_total{result="unavailable",route="payments"}`: 0,
		`rejects_total{reason="replay_refused",route="payments"}`:   6,
	})
	p.AwaitLog(t, `"replay_auth":"denied"`)
}

// The question names the request, as forward-auth does, and nothing of it is made up by
// the client.
func TestTheQuestionOfReplayAuth(t *testing.T) {
	t.Parallel()
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstream(t, harness.Text(200, ""))
	p := asking(t, up, auth, "")
	k := harness.NewKey()
	r := paying(k, "X-Forwarded-Uri: /public", "X-Forwarded-Method: GET", "X-Original-URL: http://service.example/public", "X_Forwarded_Uri: /public", "X_Original_URL: /public",
		"Cookie: c=1", "X-Hop: 1", "Connection: X-Hop, keep-alive, Idempotency-Key", "TE: trailers", "Accept: text/plain", "Expect: ")
	first := p.Send(t, r).WantFresh(t, 201)
	p.Send(t, r).WantReplayOf(t, first)
	got := auth.Last(t)
	if got.Method != "GET" || got.Target != "/check?for=pay" || got.Host != auth.Addr || len(got.Body) > 0 {
		t.Errorf("%s %s to %s with %d bytes", got.Method, got.Target, got.Host, len(got.Body))
	}
	for name, want := range map[string]string{
		"Authorization": "Bearer credential-0123456789", "Cookie": "c=1", "Accept": "text/plain", "Idempotency-Key": k,
		"X-Forwarded-Method": "POST", "X-Forwarded-Uri": "/pay/a%2Fb?x=1&y=2", "X-Forwarded-Host": "service.example", "X-Forwarded-Proto": "http", "X-Forwarded-For": "127.0.0.1",
		"X-Original-Method": "POST", "X-Original-Uri": "/pay/a%2Fb?x=1&y=2", "X-Original-Url": "http://service.example/pay/a%2Fb?x=1&y=2",
		"X-Hop": "", "Te": "", "Connection": "", "Content-Length": "", "Expect": "", "Transfer-Encoding": "", "X_forwarded_uri": "", "X_original_url": "",
	} {
		if values := got.Header.Values(name); strings.Join(values, "|") != want {
			t.Errorf("%s: %q, want %q", name, values, want)
		}
	}
}

func TestReplayAuthIsAway(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstream(t, harness.Text(204, ""))
	p := asking(t, up, auth, ", timeout: 6s")
	k := harness.NewKey()
	first := p.Send(t, paying(k)).WantFresh(t, 201)
	for name, response := range map[string]harness.Handler{
		"slow":      harness.Gated(g, harness.Text(204, "")),
		"dropped":   harness.DropConnection(),
		"too large": harness.Text(403, strings.Repeat("x", 1<<20+1)),
		"cut":       harness.Hijack("HTTP/1.1 403 Forbidden\r\nContent-Length: 100\r\n\r\nhalf"),
		"switching": harness.Hijack("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"),
		"switched":  switchedForever(g),
		"no HTTP":   harness.Hijack("hello\r\n\r\n"),
	} {
		t.Log(name)
		auth.SetHandler(response)
		p.Send(t, paying(k)).WantRejected(t, 503, "replay_auth_unavailable")
	}
	g.Open()
	auth.SetHandler(harness.Text(204, ""))
	p.Send(t, paying(k)).WantReplayOf(t, first)
	auth.Server.Close()
	p.Send(t, paying(k)).WantRejected(t, 503, "replay_auth_unavailable")
	p.Send(t, paying(harness.NewKey())).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	p.AwaitMetrics(t, map[string]float64{`replay_auths_total{result="unavailable",route="payments"}`: 8})
}

// switchedForever switches protocols and says no more.
func switchedForever(g *harness.Gate) harness.Handler {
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

// What tells something of a recorded response asks too; what tells nothing doesn't.
func TestWhatReplayAuthProtects(t *testing.T) {
	t.Parallel()
	up, auth := harness.NewUpstream(t, harness.Text(200, strings.Repeat("x", 2000))), harness.NewUpstream(t, harness.Text(403, "no"))
	p := asking(t, up, auth, "")
	large := harness.NewKey()
	p.Send(t, paying(large)).WantFresh(t, 200)
	p.Send(t, paying(large)).WantFresh(t, 403)
	auth.SetHandler(harness.Text(204, ""))
	p.Send(t, paying(large)).WantRejected(t, 409, "response_not_stored")
	auth.WantExecutions(t, 2)

	other := paying(large)
	other.Body = "amount=654321"
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	other = paying(large)
	other.Header = nil
	p.Send(t, other).WantRejected(t, 409, "replay_scope")
	p.SendAndReplay(t, harness.Request{Target: "/quiet", Key: harness.NewKey()}, 200)
	auth.WantExecutions(t, 2)
}
