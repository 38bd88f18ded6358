//go:build linux

package docker

import (
	"bufio"
	"crypto/rand"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

// This file changes the one-file setup of docs/guides/compose.md, both as the guide says and with
// common mistakes.

// heldKey is the held key of the guide's example.
const heldKey = "order-17"

// merge adds settings to the project, and returns the name of the file that has them.
func (p *project) merge(t *testing.T, settings string) string {
	t.Helper()
	file := rand.Text() + ".yaml"
	check(t, os.WriteFile(filepath.Join(p.dir, file), []byte(strings.ReplaceAll(settings, "127.0.0.1", p.host)), 0o644))
	p.files = append(p.files, file)
	return file
}

// guideCommand returns a command that runs the guide's first shell block that contains text.
func (p *project) guideCommand(t *testing.T, text string) *exec.Cmd {
	t.Helper()
	return p.command("sh", "-ec", strings.NewReplacer("127.0.0.1", p.host, "https://shop.example.com", p.url).Replace(guideBlock(t, "sh", text)))
}

// apply returns the guide's command that checks and applies a change.
func (p *project) apply(t *testing.T) *exec.Cmd {
	t.Helper()
	return p.guideCommand(t, "--check-store")
}

// holdKey gives heldKey an unknown outcome, by restarting the application after it has charged the
// payment.
func (p *project) holdKey(t *testing.T) {
	t.Helper()
	done := make(chan traffic.Response, 1)
	go func() { done <- traffic.Pay(t.Context(), client, p.url, heldKey, time.Hour) }()
	testenv.Eventually(t, "the payment is charged", func() bool { return p.provider.Charges(heldKey) == 1 })
	docker(t, "restart", p.container(t, "app"))
	<-done
	p.up(t)
	p.retryHeldKey(t, "outcome_unknown")
}

// retryHeldKey checks that a retry of heldKey gets the error code, and is not executed.
func (p *project) retryHeldKey(t *testing.T, code string) {
	t.Helper()
	if res := traffic.Pay(t.Context(), client, p.url, heldKey, time.Hour); res.Code != code || p.provider.Charges(heldKey) != 1 {
		t.Fatalf("the held key got %v after %d executions, want %s after 1", res, p.provider.Charges(heldKey), code)
	}
}

// losesNothing checks that every payment completes exactly once while event runs. Single attempts
// may fail.
func (p *project) losesNothing(t *testing.T, event func(*traffic.Load)) {
	t.Helper()
	if result := p.underLoad(t, event); result.Completed != len(result.Keys) {
		t.Errorf("%d of %d payments completed", result.Completed, len(result.Keys))
	}
}

func (p *project) awaitProxyLog(t *testing.T, text string) {
	t.Helper()
	testenv.Eventually(t, "the proxy logs "+text, func() bool { return strings.Contains(p.compose(t, "logs", "idemproxy"), text) })
}

func TestSecondRoute(t *testing.T) {
	parallel(t)
	p := newPastedProject(t)
	p.up(t)
	p.holdKey(t)
	routes := p.merge(t, strings.ReplaceAll(guideBlock(t, "yaml", "ROUTES_1_TTL"), "/orders", "/payments"))

	t.Log("The catch-all is missing.")
	undo := p.edit(t, routes, `.*ROUTES_0.*\n`, "")
	p.flawless(t, func() { wantExit(t, p.apply(t), 1, "IDEMPROXY_ROUTES_0_PATH=/ ") })
	undo()

	t.Log("The route has an identity, and the change is checked.")
	undo = p.edit(t, routes, `TTL: 72h`, "IDENTITY_HEADER: X-Account")
	p.losesNothing(t, func(*traffic.Load) { wantExit(t, p.apply(t), 1, "identity_header") })
	p.retryHeldKey(t, "outcome_unknown")

	t.Log("The same change is not checked, and then corrected.")
	p.losesNothing(t, func(*traffic.Load) {
		p.compose(t, "up", "-d")
		p.awaitProxyLog(t, "key settings changed: ")
		if res := traffic.Get(t.Context(), client, p.url); res.Err == nil {
			t.Errorf("got %v from a proxy that must not start", res)
		}
		undo()
		run(t, p.apply(t))
	})
	p.retryHeldKey(t, "outcome_unknown")
	wantExit(t, p.command("docker", "compose", "exec", "idemproxy", "/idemproxy", "keys", "list", "--route", "orders"), 0, "completed")
}

func TestAddingAnIdentity(t *testing.T) {
	parallel(t)
	p := newPastedProject(t)
	p.merge(t, guideBlock(t, "yaml", "ROUTES_1_TTL"))
	p.up(t)
	p.holdKey(t)
	listed := strings.Fields(run(t, p.guideCommand(t, "--state unknown")))
	resolve := p.guideCommand(t, "keys resolve")
	resolve.Env = append(resolve.Env, "KEY_HASH="+listed[len(listed)-1])
	run(t, resolve)
	p.merge(t, guideBlock(t, "yaml", "DEFAULTS_IDENTITY_HEADER"))
	kept := p.merge(t, guideBlock(t, "yaml", heldKey))

	p.losesNothing(t, func(*traffic.Load) {
		pause := p.guideCommand(t, "pause --stdin")
		stdin, err := pause.StdinPipe()
		check(t, err)
		stdout, err := pause.StdoutPipe()
		check(t, err)
		check(t, pause.Start())
		// the command fails when its container stops
		defer func() { _, _ = stdin.Close(), pause.Wait() }()
		if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "paused\n" {
			t.Fatalf("pause printed %q: %v", line, err)
		}
		// the clients retry immediately, so no further wait is needed
		run(t, p.guideCommand(t, "--state unknown"))
		run(t, p.apply(t))
	})
	// the header that the route matches is now part of the fingerprint
	p.retryHeldKey(t, "key_reuse")
	wantExit(t, p.command("curl", "-sS", "-d", "", "-H", "Idempotency-Key: k", p.url+"/payments"), 0, "missing_identity")
	wantExit(t, p.guideCommand(t, "undefined"), 0, `"code":"invalid_key"`)

	// The guide removes the route in two steps.
	p.edit(t, kept, `(?s)IDEMPROXY_ROUTES_2_IDENTITY_HEADER.*`, "")
	run(t, p.apply(t))
	p.up(t)
	p.edit(t, kept, `(?s)environment:.*`, "environment: {}")
	run(t, p.apply(t))
	p.up(t)
}

func TestServiceThatKeepsItsPort(t *testing.T) {
	parallel(t)
	p := newPastedProject(t)
	ports := p.merge(t, `services: {app: {ports: ["127.0.0.1:3000:3000"]}}`)
	p.url = "http://" + p.host + ":3000"
	p.up(t)
	if result := traffic.Start(t, traffic.Options{URL: p.url, Provider: p.provider}).Stop(); result.Duplicates != len(result.Keys) {
		t.Error("want every payment that bypasses the proxy to be executed twice")
	}
	if out := run(t, p.guideCommand(t, "undefined")); strings.Contains(out, "invalid_key") {
		t.Errorf("the check passed without the proxy: %s", out)
	}

	p.edit(t, ports, `app(.*):3000"`, `idemproxy$1:8080"`)
	p.up(t)
	p.flawless(t, func() { wantExit(t, p.guideCommand(t, "undefined"), 0, `"code":"invalid_key"`) })
}

func TestMetricsAndStatusPage(t *testing.T) {
	parallel(t)
	p := newPastedProject(t)
	p.up(t)
	run(t, p.guideCommand(t, "/dev/urandom"))
	p.merge(t, guideBlock(t, "yaml", "CONTROL_LISTEN"))
	p.losesNothing(t, func(*traffic.Load) {
		check(t, os.Chmod(filepath.Join(p.dir, "private/control.token"), 0o600))
		p.compose(t, "up", "-d")
		p.awaitProxyLog(t, "chmod 644")
		run(t, p.guideCommand(t, "/dev/urandom"))
		run(t, p.apply(t))
	})
	wantExit(t, p.guideCommand(t, "/metrics"), 0, "idemproxy_replays_total")
	run(t, p.guideCommand(t, "--state unknown")) // now through the control listener
	for path, want := range map[string]int{"/": http.StatusOK, "/api/status": http.StatusUnauthorized} {
		if res := traffic.Get(t.Context(), client, "http://"+p.host+":9091"+path); res.Status != want {
			t.Errorf("%s without the token: got %v, want %d", path, res, want)
		}
	}

	job := "global: {scrape_interval: 1s}\n" + guideBlock(t, "yaml", "scrape_configs")
	check(t, os.WriteFile(filepath.Join(p.dir, "prometheus.yml"), []byte(job), 0o644))
	p.merge(t, `services:
  prometheus:
    image: prom/prometheus:v3.5.0
    command: [--config.file=/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes: ["./prometheus.yml:/prometheus.yml:ro"]
    ports: ["127.0.0.1:9092:9090"]`)
	p.up(t)
	testenv.Eventually(t, "Prometheus has the metrics", func() bool {
		res := traffic.Get(t.Context(), client, "http://"+p.host+":9092/api/v1/query?query=idemproxy_replays_total")
		return strings.Contains(res.Body, `"job":"idemproxy"`)
	})
}
