package operations

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// An operator finds and resolves an unknown outcome through the control API. The next retry is
// executed, every instance logs who resolved the key, and no client data is exposed.
func TestControlResolvesUnknownOutcome(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.DropConnection())
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute})
		instances := []*harness.Proxy{p.Proxy}
		if s.Shared {
			instances = append(instances, harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute}))
		}
		req := harness.Request{Key: harness.NewKey(), Body: `{"amount":100,"card":"card-0123456789"}`, Header: []string{"X-Account: account-0123456789"}}
		p.Send(t, req).WantRejected(t, 502, "upstream_failed")
		p.Send(t, req).WantRejected(t, 409, "outcome_unknown")

		keys := p.ListKeys(t, "state=unknown&route=payments")
		if len(keys) != 1 || keys[0].State != "unknown" || keys[0].Route != "payments" {
			t.Fatalf("got keys %+v, want one unknown key on the payments route", keys)
		}
		key := "/api/keys/" + keys[0].Hash
		if k := harness.DecodeControl[harness.KeyInfo](t, p.Call(t, "GET", key, ""), 200, ""); k != keys[0] {
			t.Errorf("got key %+v, want %+v as listed", k, keys[0])
		}
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], ""), 200, "")
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], ""), 404, "key_free")

		up.SetHandler(harness.Created)
		first := p.Send(t, req).WantFresh(t, 201)
		p.Send(t, req).WantReplayOf(t, first)
		up.WantExecutions(t, 2)
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], `, "force": true`), 409, "key_completed")
		if res := p.Call(t, "GET", key, ""); strings.Contains(string(res.Body), "response") {
			t.Errorf("the recorded response was included:\n%s", res)
		}
		harness.DecodeControl[harness.Object](t, p.Call(t, "DELETE", key, ""), 200, "")
		p.Send(t, req).WantFresh(t, 201)
		if done := p.PurgeKeys(t, "route=payments&state=completed"); done != 1 {
			t.Errorf("purged %d keys, want 1", done)
		}
		p.Send(t, req).WantFresh(t, 201)

		for _, p := range instances {
			p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: 1, `operator_actions_total{action="purge"}`: 2})
			p.AwaitLog(t, "operator changed keys", `"action":"resolve"`, `"by":"control@`, "from 127.0.0.1", keys[0].Hash)
		}
	})
}

// Force-resolving an in-progress key wakes the requests that are waiting for it.
func TestControlResolveWakesWaiters(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.WaitingRoute})
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		owner := p.SendAsync(req)
		g.AwaitArrival(t)
		waiters := p.StartWaiters(t, 2, req)
		keys := p.ListKeys(t, "limit=1000")
		if len(keys) != 1 || keys[0].State != "in_progress" {
			t.Fatalf("got keys %+v, want one in-progress key", keys)
		}
		up.SetHandler(harness.Created)
		key := "/api/keys/" + keys[0].Hash
		harness.DecodeControl[harness.Object](t, p.Call(t, "DELETE", key, ""), 409, "key_live")
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], ""), 409, "key_live")
		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, keys[0], `, "force": true`), 200, "")
		replays := 0
		for _, w := range waiters {
			if res := w.Wait(t); res.Status != 201 {
				t.Errorf("waiter got\n%s\nwant 201", res)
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
		t.Errorf("unexpected status: %+v", s)
	}
	if pay.Name != "payments" || pay.Path != "/pay" || pay.Conflicts["in_progress"] != 1 || pay.Rejects["missing_key"] != 1 || pay.Requests["rejected"] != 2 {
		t.Errorf("unexpected status of the payments route: %+v", pay)
	}
	ttl := ""
	for _, setting := range pay.Settings {
		if setting.Path == "ttl" {
			ttl = fmt.Sprint(setting.Value, " from ", setting.From)
		}
	}
	if !strings.HasPrefix(ttl, "2d from "+p.ConfigFile+":") {
		t.Errorf("got ttl %q, want 2d from the configuration file", ttl)
	}
	g.Open()
	first := running.Wait(t).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	p.Send(t, harness.Request{Target: "/elsewhere"}).WantFresh(t, 201)
	harness.Eventually(t, "counted", func() bool {
		s := read()
		return s.Routes[0].InFlight == 0 && s.Routes[0].Requests["executed"] == 1 && s.Routes[0].Requests["replayed"] == 1 && s.Passed == 1
	})
}

// After POST /drain, an instance reports that it is not ready but keeps serving until it is
// stopped.
func TestControlDrain(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/drain", ""), 200, "")
	if p.Probe("/readyz") != 503 || p.Probe("/healthz") != 200 {
		t.Error("after draining, want 503 from /readyz and 200 from /healthz")
	}
	for _, path := range []string{"/api/keys", "/api/status", "/debug/pprof/"} {
		if p.Probe(path) != 404 {
			t.Errorf("%s is served on the admin port, want 404", path)
		}
	}
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	if s := harness.DecodeControl[harness.Object](t, p.Call(t, "GET", "/api/status", ""), 200, ""); s["ready"] != false || !strings.Contains(fmt.Sprint(s["conditions"]), "draining") {
		t.Errorf("got status %v, want not ready with a draining condition", s)
	}
	p.AwaitLog(t, "drain requested", `"by":"control@`)
	p.Stop()
}

// Readiness describes only the instance itself. A pause or an unreachable upstream is reported as a
// health condition, but the instance stays ready.
func TestReadyWhileRequestsFail(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstreamOnPort(t, testenv.FreePort(), harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, OutageTimeout: "6s", Routes: harness.PaymentsRoute})
	wantHealth := func(code, want string) {
		t.Helper()
		out, err := harness.Command("healthcheck", "--ready", "--timeout", "1m", "--config", p.ConfigFile).CombinedOutput()
		if err != nil || string(out) != want+"\n" {
			t.Errorf("healthcheck: got %q, %v; want %q", out, err, want)
		}
		if s := harness.DecodeControl[harness.Object](t, p.Call(t, "GET", "/api/status", ""), 200, ""); s["ready"] != true || !strings.Contains(fmt.Sprint(s["conditions"]), code) {
			t.Errorf("got conditions %v, want ready with %s", s["conditions"], code)
		}
	}
	wantHealth("[]", "ready")
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/pause?for=1m", ""), 200, "")
	wantHealth("paused", "ready, but new requests are paused for up to 1m")
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/resume", ""), 200, "")
	wantHealth("[]", "ready")
	up.Server.Close()
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 502, "upstream_unreachable")
	wantHealth("upstream", "ready, but the upstream is unreachable: connection refused")
}

func TestControlReload(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	if r := harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/reload", ""), 200, ""); r["result"] != "unchanged" {
		t.Errorf("got %v, want result unchanged", r)
	}
	more := p.Config
	more.Routes += "\n  - {name: orders, path: /orders}"
	p.Reconfigure(t, more)
	// The file watcher may have reloaded the file already, so don't check whether this call reports
	// a change.
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/reload", ""), 200, "")
	p.Send(t, harness.Request{Target: "/orders"}).WantRejected(t, 400, "missing_key")
	if s := harness.DecodeControl[struct{ Routes []harness.Object }](t, p.Call(t, "GET", "/api/status", ""), 200, ""); len(s.Routes) != 2 {
		t.Errorf("got %v, want 2 routes", s)
	}
	bad := p.Config
	bad.Routes = "  - {name: payments, path: /pay, tll: 1h}"
	p.Reconfigure(t, bad)
	rejected := harness.DecodeControl[struct {
		Result struct {
			Result string
			Errors []string
		}
	}](t, p.Call(t, "POST", "/reload", ""), 422, "config_refused").Result
	if rejected.Result != "rejected" || len(rejected.Errors) != 1 || !strings.Contains(rejected.Errors[0], "did you mean ttl?") {
		t.Errorf("got %+v, want a rejection with one error that suggests ttl", rejected)
	}
	p.Send(t, harness.Request{Target: "/orders"}).WantRejected(t, 400, "missing_key")
	p.AwaitLog(t, "configuration rejected", `"trigger":"control@`)
}
