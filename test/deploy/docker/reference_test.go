//go:build linux

package docker

import (
	"bufio"
	"crypto/rand"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

// This file runs the Compose recipes of deploy/docker/README.md, deploy/entrypoint/README.md, and
// docs/operations/upgrades.md.

// heldKey is the held key of the example in upgrades.md.
const heldKey = "order-17"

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

// newFileStoreProject returns a project whose proxy has neither Redis nor a configuration file.
func newFileStoreProject(t *testing.T) *project {
	t.Helper()
	p := newUserProject(t, shape{compose: `services: {` + shopService + `}}`})
	p.merge(t, reference.block(t, "IDEMPROXY_STORE_TYPE: file"))
	return p
}

// unknownAfter runs a Compose command under load, after a change of the application, and counts the
// unknown outcomes.
func (p *project) unknownAfter(t *testing.T, args ...string) int {
	t.Helper()
	p.merge(t, "services: {app: {environment: {RELEASE: r"+rand.Text()+"}}}")
	return p.underLoad(t, func(*traffic.Load) { p.compose(t, args...) }).Unknown
}

func TestFileStoreAndVariables(t *testing.T) {
	parallel(t)
	p := newFileStoreProject(t)
	p.edit(t, "compose.yaml", "REFERENCE_JSON: .*", "REFERENCE_QUERY: id")
	p.up(t)
	p.holdKey(t)
	if p.unknownAfter(t, "up", "-d") > 0 {
		t.Error("want no unknown outcomes after up -d")
	}
	p.retryHeldKey(t, "outcome_unknown")
	wantExit(t, p.follow(t, guide, "--failed"), 0, heldKey)
}

func TestProxyAndServiceInOneContainer(t *testing.T) {
	parallel(t)
	p := newFileStoreProject(t)
	const base = "FROM redis:7-alpine\nCOPY --from=shop:1 /shop /\n" // any image with a shell
	p.write(t, "Dockerfile", base+strings.Replace(oneContainer.block(t, "ENTRYPOINT"), `"node", "server.js"`, `"/shop"`, 1))
	run(t, exec.Command("cp", root+"/deploy/entrypoint/entrypoint.sh", p.dir))
	docker(t, "build", "--tag", "shop:guarded", p.dir)
	settings := find(t, reference.block(t, "IDEMPROXY_STORE_TYPE: file"), `(?s)    image: .*`)
	p.merge(t, "services:\n  app:\n"+strings.Replace(settings, "app-upstream", "127.0.0.1", 1))
	p.merge(t, `services: {app-idemproxy: null, app: {image: "shop:guarded", networks: null, depends_on: null}}`)
	p.up(t)
	for _, command := range [][]string{{"up", "-d"}, {"up", "-d", "app"}, {"restart"}} {
		if p.unknownAfter(t, command...) > 0 {
			t.Errorf("want no unknown outcomes after %s", command)
		}
	}
}

func TestAddingAnIdentity(t *testing.T) {
	parallel(t)
	s := shapes["published port"]
	p := newUserProject(t, s)
	p.paste(t)
	s.adopt(t, p)
	p.addSecondInstance(t, s)
	p.holdKey(t)

	p.losesNothing(t, func(*traffic.Load) {
		for _, proxy := range p.bothProxies() {
			p.pause(t, proxy)
		}
		// The clients retry immediately, so they need no more time.
		run(t, p.shell(readProcedure(t, string(changingKeys), "### In Docker Compose").code(t, "docker compose stop")))
		p.edit(t, p.rules(), `(?s)routes:.*`, changingKeys.block(t, "version: 2")+changingKeys.block(t, heldKey))
		p.up(t)
	})
	p.retryHeldKey(t, "outcome_unknown")
	wantExit(t, p.command("curl", "-sS", "-d", "", "-H", "Idempotency-Key: k", p.url+"/payments"), 0, "missing_identity")

	// Give the held key's route the default route's key settings, and then delete the route.
	for _, step := range [][2]string{{`order-17\}`, "${0}, identity_header: X-Account, replay_scope_headers: [], version: 2"}, {".*held-order-17.*", ""}} {
		p.compose(t, append([]string{"stop"}, p.bothProxies()...)...)
		p.edit(t, p.rules(), step[0], step[1])
		p.up(t)
	}
}

// pause pauses a proxy until it stops.
func (p *project) pause(t *testing.T, proxy string) {
	t.Helper()
	cmd := p.shell(strings.Replace(changingKeys.block(t, "pause --stdin"), "exec app-idemproxy", "exec "+proxy, 1))
	stdin, err := cmd.StdinPipe()
	check(t, err)
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { _, _ = stdin.Close(), cmd.Wait() }) // it fails when its container stops
	if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "paused\n" {
		t.Fatalf("pause printed %q: %v", line, err)
	}
}

func TestMetricsAndStatusPage(t *testing.T) {
	parallel(t)
	s := shapes["published port"]
	p := newUserProject(t, s)
	p.paste(t)
	s.adopt(t, p)
	p.addSecondInstance(t, s)

	p.addStatusPage(t)
	p.write(t, "prometheus.yml", "global: {scrape_interval: 1s}\n"+
		strings.Replace(reference.block(t, "scrape_configs"), "shop-app-idemproxy-1", p.compose(t, "ps", "--format", "{{.Name}}", p.proxy), 1))
	p.merge(t, `services:
  prometheus:
    image: prom/prometheus:v3.5.0
    command: [--config.file=/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes: ["./prometheus.yml:/prometheus.yml:ro"]
    ports: ["127.0.0.1:9092:9090"]`)
	p.up(t)

	p.wantStatusPage(t)
	if res := traffic.Get(t.Context(), client, "http://"+p.host+":9091/api/status"); res.Status != http.StatusUnauthorized {
		t.Errorf("got %v without the token, want 401", res)
	}
	testenv.Eventually(t, "Prometheus has the metrics", func() bool {
		res := traffic.Get(t.Context(), client, "http://"+p.host+":9092/api/v1/query?query=idemproxy_replays_total")
		return strings.Contains(res.Body, `"job":"idemproxy"`)
	})
}
