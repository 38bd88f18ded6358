package operations

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// These tests are about the listener for operators.

// An unknown outcome is found and freed through the control listener: the next request with
// the key is executed, every replica logs who did it, and nothing that a client sent is told.
func TestControlFreesAKey(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.DropConnection())
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute})
		replicas := []*harness.Proxy{p.Proxy}
		if s.Shared {
			replicas = append(replicas, harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute}))
		}
		req := harness.Request{Key: harness.NewKey(), Body: `{"amount":100,"card":"card-0123456789"}`, Header: []string{"X-Account: account-0123456789"}}
		p.Send(t, req).WantRejected(t, 502, "upstream_failed")
		p.Send(t, req).WantRejected(t, 409, "outcome_unknown")

		keys := p.ListKeys(t, "state=unknown&route=payments")
		if len(keys) != 1 || keys[0].State != "unknown" || keys[0].Route != "payments" {
			t.Fatalf("listed: %+v", keys)
		}
		key := "/api/keys/" + keys[0].Hash
		if k := harness.DecodeControl[harness.KeyInfo](t, p.Call(t, "GET", key, ""), 200, ""); k != keys[0] {
			t.Errorf("shown: %+v, listed: %+v", k, keys[0])
		}
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], ""), 200, "")
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], ""), 404, "key_free")

		up.SetHandler(harness.Created)
		first := p.Send(t, req).WantFresh(t, 201)
		p.Send(t, req).WantReplayOf(t, first)
		up.WantExecutions(t, 2)
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], `, "force": true`), 409, "key_completed")
		if res := p.Call(t, "GET", key, ""); strings.Contains(string(res.Body), "response") {
			t.Errorf("a response that nobody asked for:\n%s", res)
		}
		shown := harness.DecodeControl[struct{ Response struct{ Body []byte } }](t, p.Call(t, "GET", key+"?body=1", ""), 200, "")
		if !bytes.Equal(shown.Response.Body, first.Body) {
			t.Errorf("recorded %q, want %q", shown.Response.Body, first.Body)
		}
		harness.DecodeControl[harness.Object](t, p.Call(t, "DELETE", key, ""), 200, "")
		p.Send(t, req).WantFresh(t, 201)
		if done := p.PurgeKeys(t, "route=payments&state=completed"); done != 1 {
			t.Errorf("purged: %v", done)
		}
		p.Send(t, req).WantFresh(t, 201)

		for _, p := range replicas {
			p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: 1, `operator_actions_total{action="purge"}`: 2})
			p.AwaitLog(t, "an operator changed keys", `"action":"resolve"`, `"by":"control@`, "from 127.0.0.1", keys[0].Hash)
		}
	})
}

// Who waits for an operation whose claim is freed by hand doesn't wait on.
func TestControlFreeingAKeyWakes(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.WaitingRoute})
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		owner := p.SendAsync(req)
		g.AwaitArrival(t)
		waiters := p.StartWaiters(t, 2, req)
		keys := p.ListKeys(t, "limit=1000")
		if len(keys) != 1 || keys[0].State != "in-progress" {
			t.Fatalf("listed: %+v", keys)
		}
		up.SetHandler(harness.Created)
		key := "/api/keys/" + keys[0].Hash
		harness.DecodeControl[harness.Object](t, p.Call(t, "DELETE", key, ""), 409, "key_live")
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], ""), 409, "key_live")
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], `, "force": true`), 200, "")
		replays := 0
		for _, w := range waiters {
			if res := w.Wait(t); res.Status != 201 {
				t.Errorf("a waiter gets:\n%s", res)
			} else if res.Get(harness.ReplayHeader) == "true" {
				replays++
			}
		}
		if replays != 1 {
			t.Errorf("%d of 2 waiters got a replay, want 1", replays)
		}
		g.Open()
		owner.Wait(t).WantFresh(t, 201)
		up.WantExecutions(t, 2)
	})
}

func TestControlStatus(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.StartWithControl(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Log: "level: warn",
		Routes: `  - {name: payments, path: /pay, ttl: 48h}
  - {name: orders, path: /orders, methods: [POST], mode: observe, replay_auth: {url: "http://127.0.0.1:1/?token=secret-of-replay-auth"},
     identity: {jwt: {claim: sub, jwks_url: "http://127.0.0.1:1/?token=secret-of-the-issuer"}}}`,
	})
	p.AddSecrets("secret-of-replay-auth", "secret-of-the-issuer")
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	running := p.SendAsync(req)
	g.AwaitArrival(t)
	p.Send(t, req).WantRejected(t, 409, "in_progress")
	p.Send(t, harness.Request{}).WantRejected(t, 400, "missing_key")
	type counts struct {
		Name, Mode, Path             string
		InFlight                     int `json:"in_flight"`
		Requests, Conflicts, Rejects map[string]int
		Settings                     []struct {
			Path, From string
			Value      any
		}
	}
	type status struct {
		Version, Go string
		Ready       bool
		LogLevel    string `json:"log_level"`
		Passed      int    `json:"passed_through"`
		Routes      []counts
	}
	read := func() status {
		t.Helper()
		return harness.DecodeControl[status](t, p.Call(t, "GET", "/api/status", ""), 200, "")
	}
	harness.Eventually(t, "counted", func() bool {
		pay := read().Routes[0]
		return pay.InFlight == 1 && pay.Requests["rejected"] >= 2 && pay.Conflicts["in_progress"] >= 1 && pay.Rejects["missing_key"] >= 1
	})
	s := read()
	pay := s.Routes[0]
	if s.Version == "" || s.Go == "" || !s.Ready || s.LogLevel != "warn" || len(s.Routes) != 2 || s.Routes[1].Mode != "observe" {
		t.Errorf("status: %+v", s)
	}
	if pay.Name != "payments" || pay.Path != "/pay" || pay.Conflicts["in_progress"] != 1 || pay.Rejects["missing_key"] != 1 || pay.Requests["rejected"] != 2 {
		t.Errorf("payments: %+v", pay)
	}
	ttl := ""
	for _, setting := range pay.Settings {
		if setting.Path == "ttl" {
			ttl = fmt.Sprint(setting.Value, " from ", setting.From)
		}
	}
	if !strings.HasPrefix(ttl, "48h from "+p.ConfigFile+":") {
		t.Errorf("ttl %s", ttl)
	}
	g.Open()
	running.Wait(t).WantFresh(t, 201)
	p.Send(t, req).Get(harness.ReplayHeader)
	p.Send(t, harness.Request{Target: "/elsewhere"}).WantFresh(t, 201)
	harness.Eventually(t, "counted", func() bool {
		s := read()
		return s.Routes[0].InFlight == 0 && s.Routes[0].Requests["executed"] == 1 && s.Routes[0].Requests["replayed"] == 1 && s.Passed == 1
	})
}

// Drained, a replica is not ready and serves on, until it is told to end.
func TestControlDrains(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/drain", ""), 200, "")
	if p.Probe("/readyz") != 503 || p.Probe("/healthz") != 200 {
		t.Error("want not ready, and alive")
	}
	for _, path := range []string{"/api/keys", "/loglevel", "/debug/pprof/"} {
		if p.Probe(path) != 404 {
			t.Errorf("%s is on the admin port", path)
		}
	}
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	if s := harness.DecodeControl[harness.Object](t, p.Call(t, "GET", "/api/status", ""), 200, ""); s["ready"] != false || !strings.Contains(fmt.Sprint(s["conditions"]), "draining") {
		t.Errorf("status: %v", s)
	}
	p.AwaitLog(t, "draining was asked for", `"by":"control@`)
	p.Stop()
}

// Ready says only that this replica is well. Who asks why requests fail is told of the service, too.
func TestReadyWhileRequestsFail(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "connect_timeout: 6s", Routes: harness.PaymentsRoute})
	says := func(code, want string) {
		t.Helper()
		out, err := harness.Command("healthcheck", "--ready", "--timeout", "1m", "--config", p.ConfigFile).CombinedOutput()
		if err != nil || string(out) != want+"\n" {
			t.Errorf("healthcheck: %s, %v, want %s", out, err, want)
		}
		if s := harness.DecodeControl[harness.Object](t, p.Call(t, "GET", "/api/status", ""), 200, ""); s["ready"] != true || !strings.Contains(fmt.Sprint(s["conditions"]), code) {
			t.Errorf("status: %v, want %s", s["conditions"], code)
		}
	}
	says("[]", "ready")
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/pause?for=1m", ""), 200, "")
	says("paused", "ready, but a pause keeps new requests from the service, for 1m0s at most")
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/resume", ""), 200, "")
	says("[]", "ready")
	up.Server.Close()
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 502, "upstream_unreachable")
	says("upstream", "ready, but the service can't be reached: connection refused")
}

func TestControlReloads(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	if r := harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/reload", ""), 200, ""); r["result"] != "unchanged" {
		t.Errorf("nothing has changed: %v", r)
	}
	more := p.Config
	more.Routes += "\n  - {name: orders, path: /orders}"
	p.Reconfigure(t, more)
	// The file's own change may be noticed first.
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/reload", ""), 200, "")
	p.Send(t, harness.Request{Target: "/orders"}).WantRejected(t, 400, "missing_key")
	if s := harness.DecodeControl[struct{ Routes []harness.Object }](t, p.Call(t, "GET", "/api/status", ""), 200, ""); len(s.Routes) != 2 {
		t.Errorf("routes: %v", s)
	}
	bad := p.Config
	bad.Routes = "  - {name: payments, path: /pay, tll: 1h}"
	p.Reconfigure(t, bad)
	refused := harness.DecodeControl[struct {
		Result struct {
			Result string
			Errors []string
		}
	}](t, p.Call(t, "POST", "/reload", ""), 422, "config_refused").Result
	if refused.Result != "rejected" || len(refused.Errors) != 1 || !strings.Contains(refused.Errors[0], "did you mean ttl?") {
		t.Errorf("refused: %+v", refused)
	}
	p.Send(t, harness.Request{Target: "/orders"}).WantRejected(t, 400, "missing_key")
	p.AwaitLog(t, "the new configuration was refused", `"trigger":"control@`)
}

func TestControlSetsTheLogsLevel(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: "level: warn"})
	level := func() any {
		return harness.DecodeControl[harness.Object](t, p.Call(t, "GET", "/loglevel", ""), 200, "")["level"]
	}
	lines := func() int { return strings.Count(p.Log.String(), `"msg":"request"`) }
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
	if level() != "warn" || lines() != 0 {
		t.Errorf("level %v, %d lines", level(), lines())
	}
	harness.DecodeControl[harness.Object](t, p.Call(t, "PUT", "/loglevel", `{"level": "info"}`), 200, "")
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
	harness.Eventually(t, "a line", func() bool { return lines() == 1 })
	harness.DecodeControl[harness.Object](t, p.Call(t, "PUT", "/loglevel", `{"level": "loud"}`), 400, "bad_request")
	if level() != "info" {
		t.Errorf("level %v", level())
	}
}
