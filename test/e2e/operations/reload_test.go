package operations

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestReload(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	old := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p := harness.Start(t, old)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.Send(t, req).WantFresh(t, 201)
	other := req
	other.Body = "y"
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	p.Reload()
	p.AwaitReloads(t, "unchanged", 1)

	changed := old
	changed.Defaults = "mismatch_status: 409"
	p.Reconfigure(t, changed)
	p.AwaitReloads(t, "success", 1)
	p.AwaitLog(t, "configuration reloaded", "file change", "routes[0].mismatch_status")
	p.Send(t, other).WantRejected(t, 409, "key_reuse")
	p.Send(t, req).WantReplayOf(t, first) // records survive the reload

	changed.Routes += "\n  - {name: orders, path: /orders}"
	p.Reconfigure(t, changed)
	p.Reload() // SIGHUP skips the debounce delay, but the file watcher may still reload first
	p.AwaitReloads(t, "success", 2)
	p.AwaitLog(t, "configuration reloaded", "SIGHUP")
	p.Send(t, harness.Request{Target: "/orders"}).WantRejected(t, 400, "missing_key")

	p.Reconfigure(t, old)
	p.AwaitReloads(t, "success", 3)
	p.Send(t, harness.Request{Target: "/orders"}).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{`rejects_total{reason="missing_key",route="orders"}`: 1}) // a removed route keeps its counters
	p.Send(t, req).WantReplayOf(t, first)
	up.WantBodyExecutions(t, "x", 1)
}

// In a Kubernetes ConfigMap volume, the configuration file is a symlink into the "..data"
// directory. That directory is itself a symlink, which Kubernetes replaces atomically on each
// update.
func TestReloadFromConfigMap(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p := harness.NewProxy(t)
	dir := filepath.Dir(p.ConfigFile)
	mount := func(version string, s harness.Config) {
		t.Helper()
		if err := os.Mkdir(filepath.Join(dir, version), 0o700); err != nil {
			t.Fatal(err)
		}
		harness.WriteFile(t, filepath.Join(dir, version, "idemproxy.yaml"), s.YAML(p.Addr, p.AdminAddr))
		if err := os.Symlink(version, filepath.Join(dir, "..data_tmp")); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(filepath.Join(dir, "..data_tmp"), filepath.Join(dir, "..data")); err != nil {
			t.Fatal(err)
		}
	}
	mount("..2026_1", s)
	if err := os.Symlink(filepath.Join("..data", "idemproxy.yaml"), p.ConfigFile); err != nil {
		t.Fatal(err)
	}
	p.Launch("serve", "--config", p.ConfigFile)
	for i, status := range []int{409, 422, 409} {
		s.Defaults = fmt.Sprintf("mismatch_status: %d", status)
		mount(fmt.Sprintf("..2026_%d", i+2), s)
		_ = os.RemoveAll(filepath.Join(dir, fmt.Sprintf("..2026_%d", i+1)))
		p.AwaitReloads(t, "success", float64(i+1))
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		p.Send(t, req).WantFresh(t, 201)
		req.Body = "y"
		p.Send(t, req).WantRejected(t, status, "key_reuse")
	}
}

// An in-flight request completes under its original rule, but still counts toward the reloaded
// limits.
func TestReloadWithRequestInFlight(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	old := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p := harness.Start(t, old)
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 3000)}
	running := p.SendAsync(req)
	g.AwaitArrival(t)

	strict := old
	strict.Routes = `  - {name: payments, path: /pay, max_request_body: 1KiB, max_response_body: 1B}`
	strict.Limits = "max_concurrent: 1"
	p.Reconfigure(t, strict)
	p.AwaitReloads(t, "success", 1)
	another := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, another).WantRejected(t, 503, "overloaded")

	strict.Limits = "max_buffered_bytes: 2KiB"
	p.Reconfigure(t, strict)
	p.AwaitReloads(t, "success", 2)
	p.Send(t, another).WantRejected(t, 503, "overloaded")
	g.Open()
	first := running.Wait(t).WantFresh(t, 201)
	harness.Eventually(t, "done buffering", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
	p.Send(t, another).WantFresh(t, 201)
	p.Send(t, req).WantRejected(t, 413, "request_too_large")

	p.Reconfigure(t, old)
	p.AwaitReloads(t, "success", 3)
	p.Send(t, req).WantReplayOf(t, first) // recorded in full, under the original rule
	up.WantBodyExecutions(t, req.Body, 1)
}

func TestInvalidReloadIsRejected(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	good := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: "level: info"}
	p := harness.Start(t, good)
	rejected := 0.0
	check := func(words ...string) {
		t.Helper()
		rejected++
		p.AwaitReloads(t, "rejected", rejected)
		p.AwaitMetrics(t, map[string]float64{"config_last_reload_rejected": 1})
		p.AwaitLog(t, append([]string{"configuration rejected"}, words...)...)
		p.Send(t, harness.Request{}).WantRejected(t, 400, "missing_key")
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	}

	bad := good
	bad.Routes = "  - {name: payments, path: /pay, tll: 1h}\n  - {name: payments, path: pay}"
	p.Reconfigure(t, bad)
	at := func(line, column int) string { return fmt.Sprintf("%s:%d:%d: routes", p.ConfigFile, line, column) }
	check(at(7, 34), at(8, 12), at(8, 28), "did you mean ttl?")

	harness.WriteFile(t, p.ConfigFile, "upstream: {url: "+up.URL)
	check(p.ConfigFile+":1:", "invalid YAML")

	// the proxy treats a file without routes as possibly truncated
	harness.WriteFile(t, p.ConfigFile, "upstream: {url: \""+up.URL+"\"}\n")
	check("the new configuration lists no routes")

	harness.WriteFile(t, p.ConfigFile, "")
	check("the new configuration lists no routes")

	if err := os.Remove(p.ConfigFile); err != nil {
		t.Fatal(err)
	}
	check("read configuration", "no such file")

	p.Reconfigure(t, good)
	p.AwaitReloads(t, "unchanged", 1)
	p.AwaitMetrics(t, map[string]float64{"config_last_reload_rejected": 0})
	none := good
	none.Routes = "  []"
	p.Reconfigure(t, none)
	p.AwaitReloads(t, "success", 1)
	p.AwaitLog(t, "no routes are configured")
	p.Send(t, harness.Request{}).WantFresh(t, 201)
}

// IdemproxyManyUnknownOutcomes relies on this gauge to skip the routes whose retries recover by
// themselves.
func TestUnknownOutcomePolicyIsExported(t *testing.T) {
	t.Parallel()
	const routes = `  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}]}
  - {name: orders, path: /orders, on_unknown_outcome: resend}
  - {name: payments, path: /pay, on_unknown_outcome: %s}`
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: fmt.Sprintf(routes, "release")}
	p := harness.Start(t, s)
	gauge := func(route string) string { return fmt.Sprintf("forwards_unknown_retries{route=%q}", route) }
	p.AwaitMetrics(t, map[string]float64{gauge("hook"): 1, gauge("orders"): 1, gauge("payments"): 1})

	s.Routes = fmt.Sprintf(routes, "hold")
	p.Reconfigure(t, s)
	p.AwaitMetrics(t, map[string]float64{gauge("hook"): 1, gauge("orders"): 1, gauge("payments"): 0})
}

// A reload rejects a change to how keys are built, because the change would cause retries of
// earlier requests to be executed again.
func TestReloadRejectsKeyScopeChange(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p := harness.Start(t, s)
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: harness.AccountHeader()}
	first := p.Send(t, req).WantFresh(t, 201)

	changed := s
	changed.Defaults = "identity_header: X-Account, mismatch_status: 409"
	p.Reconfigure(t, changed)
	p.AwaitReloads(t, "rejected", 1)
	p.AwaitLog(t, "configuration rejected", "routes[0].identity_header: key settings changed", "docs/operations/upgrades.md")
	p.Send(t, req).WantReplayOf(t, first)
	other := req
	other.Body = "y"
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	up.WantExecutions(t, 1)

	p.Stop()
	p = harness.Start(t, changed)
	req.Header = nil
	p.Send(t, req).WantRejected(t, 400, "missing_identity")
}

// A reload logs the settings that require a restart and applies the others. Environment variables
// still override the file.
func TestReloadReportsSettingsThatNeedRestart(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: "level: warn", Env: []string{"IDEMPROXY_ROUTES_0_MISMATCH_STATUS=409"}}
	p := harness.Start(t, s)

	s.UpstreamURL = "http://127.0.0.1:1"
	s.Server = "body_timeout: 7s"
	s.Store.YAML = `type: redis, redis: {password: "hidden-in-the-file"}`
	s.Defaults = "mismatch_status: 422"
	s.Routes = `  - {name: payments, path: /pay, docs_url: "https://docs.example/keys"}`
	p.AddSecrets("hidden-in-the-file")
	p.Reconfigure(t, s)
	p.AwaitReloads(t, "success", 1)
	p.AwaitLog(t, `"level":"warn"`, "changed settings require a restart", `"settings":["server.body_timeout","upstream.url","store.type","store.redis.password"]`)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantFresh(t, 201)
	req.Body = "y"
	if res := p.Send(t, req); res.Status != 409 || !strings.Contains(res.Get("Link"), "https://docs.example/keys") {
		t.Errorf("got\n%s\nwant 409 (from the environment) with a Link header (from the new file)", res)
	}
	before := strings.Count(p.Log.String(), "require a restart")
	s.Routes = harness.PaymentsRoute
	p.Reconfigure(t, s)
	p.AwaitReloads(t, "success", 2)
	harness.Eventually(t, "warned again", func() bool { return strings.Count(p.Log.String(), "require a restart") == before+1 })
}

func TestReloadChangesLogLevel(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: "level: info"}
	p := harness.Start(t, s)
	lines := func() int { return strings.Count(p.Log.String(), `"msg":"request"`) }
	reloads := 0.0
	for _, tc := range []struct {
		log  string
		more int
	}{{"level: info, access: true", 0}, {"level: warn", 0}, {"level: info", 1}, {"level: info, access: false", 0}, {"level: debug, access: true", 1}} {
		s.Log = tc.log
		p.Reconfigure(t, s)
		if reloads++; reloads == 1 {
			p.AwaitReloads(t, "unchanged", 1)
			continue
		}
		p.AwaitReloads(t, "success", reloads-1)
		before := lines()
		p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
		harness.Eventually(t, "counted", func() bool { return p.Metric(t, `idemproxy_in_flight{route="payments"}`) == 0 })
		harness.Eventually(t, "logged as "+tc.log, func() bool { return lines() >= before+tc.more })
		if got := lines() - before; got != tc.more {
			t.Errorf("%s: got %d log lines, want %d", tc.log, got, tc.more)
		}
	}
}

// No request may fail or run twice while the configuration is reloaded repeatedly.
func TestReloadUnderLoad(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	one := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: "level: warn"}
	other := one
	other.Routes = `  - {name: payments, path: /pay, mismatch_status: 409, max_request_body: 2KiB}
  - {name: orders, path: /orders}`
	other.Limits = "max_concurrent: 60, max_buffered_bytes: 64MiB"
	p := harness.Start(t, one)
	var stop atomic.Bool
	var keys atomic.Int64
	var clients sync.WaitGroup
	for range 50 {
		clients.Go(func() {
			for !stop.Load() {
				keys.Add(1)
				req := harness.Request{Key: harness.NewKey(), Body: "x"}
				first, err := harness.RoundTrip(p.Addr, req)
				if err != nil || first.Status != 201 {
					t.Errorf("got %v, %v; want 201", first, err)
					return
				}
				again, err := harness.RoundTrip(p.Addr, req)
				if err != nil || again.Status != 201 || again.Get("X-Idempotent-Replay") != "true" || !bytes.Equal(again.Body, first.Body) {
					t.Errorf("retry: got %v, %v; want a replay", again, err)
					return
				}
			}
		})
	}
	for i := range 10 {
		p.Reconfigure(t, []harness.Config{other, one}[i%2])
		p.Reload()
		p.AwaitReloads(t, "success", float64(i+1))
	}
	stop.Store(true)
	clients.Wait()
	up.WantExecutions(t, int(keys.Load()))
	if n := p.Metric(t, `idemproxy_config_reloads_total{result="rejected"}`); n != 0 {
		t.Errorf("got %v rejected reloads, want 0", n)
	}
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
}

func TestFailedCertificateReloadIsReported(t *testing.T) {
	t.Parallel()
	a := harness.NewCA(t)
	p := a.StartProxy(harness.Config{Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: harness.PaymentsRoute}, "")
	harness.WriteFile(t, filepath.Join(a.Dir, "server.pem"), "broken")
	harness.Eventually(t, "counted", func() bool {
		if name, err := a.Handshake(p, &tls.Config{}); err != nil || name != "first" {
			t.Fatalf("got certificate %q, %v; want the previous one", name, err)
		}
		return p.Metric(t, "idemproxy_file_reload_failures_total") > 0
	})
	p.AwaitLog(t, `"level":"error"`, "file reload failed", "server.pem")
}

func TestRemovedControlTokenIsRevoked(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "token")
	harness.WriteFile(t, file, harness.ControlToken)
	c := &harness.ControlledProxy{ControlAddr: testenv.FreeAddr()}
	c.Proxy = harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: harness.PaymentsRoute,
		Control: fmt.Sprintf("listen: %q, token_file: %q", c.ControlAddr, file),
	})
	c.AddSecrets(harness.ControlToken)
	expect := func(status int, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		harness.Eventually(t, "status "+strconv.Itoa(status), func() bool { return c.Call(t, "GET", "/api/status", "").Status == status })
	}
	expect(401, os.Rename(file, file+".old"))
	// restore the file with its original modification time
	expect(200, os.Rename(file+".old", file))
	expect(401, os.Truncate(file, 0))
	c.AwaitLog(t, `"level":"error"`, "file reload failed", file)
	c.AwaitMetrics(t, map[string]float64{"file_reload_failures_total": 2})
}

func TestRetriesReplayAcrossReloads(t *testing.T) {
	t.Parallel()
	const (
		plain    = "  - {name: pay, path: /pay}\n"
		byQuery  = "  - {name: card, path: /pay, query: {by: card}}\n"
		byHeader = "  - {name: card, path: /pay, headers: {X-By: card}}\n"
	)
	with := func(setting string) string { return "  - {name: pay, path: /pay, " + setting + "}" }
	for name, tc := range map[string]struct{ before, after, result string }{
		"query route added":    {plain, plain + byQuery, "rejected"},
		"query route removed":  {plain + byQuery, plain, "rejected"},
		"header route added":   {plain, plain + byHeader, "rejected"},
		"fingerprint changed":  {plain, with("fingerprint: {body: json}"), "rejected"},
		"replay scope changed": {plain, with("replay_scope_headers: [X-By]"), "rejected"},
		"fallback route added": {byQuery, plain + byQuery, "success"},
		"sibling route added":  {byQuery, byQuery + "  - {name: cash, path: /pay, query: {by: cash}}", "success"},
		"parts reordered":      {plain, with("fingerprint: {parts: [body, query, path, method]}"), "success"},
		"fingerprint disabled": {plain, with("fingerprint: {enabled: false}"), "success"},
		"replay scope removed": {plain, with("replay_scope_headers: []"), "success"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: tc.before}
			p := harness.Start(t, s)
			req := harness.Request{Target: "/pay?by=card", Key: harness.NewKey(), Header: []string{"X-By: card"}, Body: "{}"}
			first := p.Send(t, req).WantFresh(t, 201)
			s.Routes = tc.after
			p.Reconfigure(t, s)
			p.AwaitLog(t, "file change")
			p.Send(t, req).WantReplayOf(t, first)
			p.AwaitReloads(t, tc.result, 1)
			up.WantExecutions(t, 1)
		})
	}
}

// An omitted max_response_body has the same value as an explicit 1MiB, but allows an exception.
func TestReloadAppliesExplicitResponseLimit(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	config := harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		Defaults: "in_flight: wait, max_response_body: 1MiB",
	}
	p := harness.Start(t, config)
	wantDuplicate := func(status int) {
		t.Helper()
		gate := harness.NewGate(t)
		up.SetHandler(harness.Gated(gate, harness.Text(200, strings.Repeat("x", 2*harness.MiB))))
		req := harness.Request{Key: harness.NewKey()}
		first := p.SendAsync(req)
		gate.AwaitArrival(t)
		second := p.StartWaiters(t, 1, req)[0]
		gate.Open()
		first.Wait(t).WantFresh(t, 200)
		if got := second.Wait(t); got.Status != status {
			t.Errorf("the duplicate got %.300s, want status %d", got, status)
		}
	}

	removed := config
	removed.Defaults = "in_flight: wait"
	p.Reconfigure(t, removed)
	p.AwaitReloads(t, "success", 1)
	wantDuplicate(200)

	p.Reconfigure(t, config)
	p.AwaitReloads(t, "success", 2)
	wantDuplicate(409)
}
