//go:build linux

package docker

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

// The examples respond to the requests in README.md.
func TestSampleApplication(t *testing.T) {
	parallel(t)
	requests, err := os.ReadFile(root + "/scripts/demo-requests.txt")
	check(t, err)
	for file, proxy := range map[string]string{"compose.single.yaml": "idemproxy", "compose.ha.yaml": "idemproxy-2", "compose.postgres.yaml": "idemproxy"} {
		t.Run(file, func(t *testing.T) {
			p := newProject(t, file)
			p.up(t)
			var got []string
			for line := range strings.Lines(strings.ReplaceAll(string(requests), "127.0.0.1", p.host)) {
				got = append(got, run(t, exec.Command("sh", "-c", line)))
			}
			if !strings.Contains(got[0], `"amount":1999`) || got[1] != got[0] || !strings.Contains(got[2], "key_reuse") {
				t.Errorf("got %q, want a payment, its replay, and key_reuse", got)
			}
			wantOneCharge(t, p.url)
			p.wantKeys(t, proxy, "default")
			if file == "compose.postgres.yaml" {
				p.wantConfined(t, "entry", "idemproxy", "idemproxy-2", "postgres")
			}
		})
	}
}

func wantOneCharge(t *testing.T, url string) {
	t.Helper()
	if res := traffic.Get(t.Context(), client, url+"/payments"); strings.TrimSpace(res.Body) != `{"charges":1}` {
		t.Errorf("got %v, want one charge", res)
	}
}

// wantKeys checks that `keys list` works without flags and lists a key of the route.
func (p *project) wantKeys(t *testing.T, service, route string) {
	t.Helper()
	wantExit(t, p.command("docker", "compose", "exec", service, "/idemproxy", "keys", "list"), 0, route)
}

func (p *project) wantConfined(t *testing.T, services ...string) {
	t.Helper()
	for _, service := range services {
		wantConfined(t, p.container(t, service))
	}
}

// A user who doesn't rename the file must not get another example's sample API by leaving out -f.
func TestCopyHasNoDefaultFile(t *testing.T) {
	parallel(t)
	for _, file := range []string{"compose.ha.yaml", "compose.postgres.yaml"} {
		t.Run(file, func(t *testing.T) {
			p := copyExamples(t)
			p.publishOnOwnAddress(t, file)
			p.useShopIn(t, file)
			p.compose(t, "-f", file, "up", "--detach", "--wait")
			p.awaitApplication(t)

			wantExit(t, p.redeploy("app"), 1, "COMPOSE_FILE")
			if p.command("docker", "compose", "up", "-d").Run() == nil {
				t.Error("up -d found a file")
			}
			wantOwnPayments(t, p)
		})
	}
}

func TestOneProxy(t *testing.T) {
	parallel(t)
	p := newProject(t, "compose.single.yaml")
	p.useShop(t)
	p.up(t)
	t.Run("edit the configuration", p.testReload)
	t.Run("redeploy the application", p.testRedeploy)
	t.Run("kill Redis", func(t *testing.T) { p.testStoreOutage(t, "redis") })
	t.Run("redeploy the only proxy", func(t *testing.T) {
		p.wantRejected(t, p.redeploy("idemproxy"), "idemproxy", "no other instance")
	})
	t.Run("recreate the proxy", func(t *testing.T) { p.testRecreateProxies(t, "idemproxy") })
	t.Run("recreate the application without a pause", func(t *testing.T) {
		result := p.underLoad(t, func(*traffic.Load) { p.up(t, "--force-recreate", "app") })
		if result.Unknown == 0 {
			t.Error("got no unknown outcomes, so this load can't show that redeploy.sh prevents them")
		}
	})
}

func TestTwoProxies(t *testing.T) {
	parallel(t)
	p := newProject(t, "compose.ha.yaml")
	p.useShop(t)
	p.up(t)
	p.wantConfined(t, "entry", "idemproxy", "idemproxy-2", "redis")
	t.Run("edit the configuration", p.testReload)
	t.Run("redeploy the application", p.testRedeploy)
	t.Run("redeploy the proxies", p.testRedeployProxies)
	t.Run("kill Redis", func(t *testing.T) { p.testStoreOutage(t, "redis") })
	p.wantKeys(t, "idemproxy-2", "default")
	t.Run("recreate both proxies", func(t *testing.T) {
		p.testRecreateProxies(t, "idemproxy", "idemproxy-2")
	})
	t.Run("kill a proxy", p.testProxyCrash)
}

func TestPostgres(t *testing.T) {
	parallel(t)
	p := newProject(t, "compose.postgres.yaml")
	p.useShop(t)
	p.up(t)
	t.Run("redeploy the application", p.testRedeploy)
	t.Run("redeploy the proxies", p.testRedeployProxies)
	t.Run("kill PostgreSQL", func(t *testing.T) { p.testStoreOutage(t, "postgres") })
}

// The example doesn't start until its user has created a password, which no other copy shares.
func TestPostgresPassword(t *testing.T) {
	parallel(t)
	p := newProject(t, "compose.postgres.yaml")
	file := filepath.Join(p.dir, "secrets/postgres-password")
	other := read(t, file)
	check(t, os.RemoveAll(filepath.Dir(file)))
	wantExit(t, p.command("docker", "compose", "up", "--detach", "--wait"), 1, "secrets/postgres-")

	run(t, p.shell("umask 077 && ./create-secrets.sh"))
	password := read(t, file)
	if password == other || len(password) < 32 {
		t.Errorf("got the passwords %q and %q, want long random ones", password, other)
	}
	wantExit(t, p.command("./create-secrets.sh"), 1, "already exists")
	if read(t, file) != password {
		t.Error("the second run changed the password")
	}
	p.up(t)
	p.compose(t, "exec", "-T", "idemproxy", "/idemproxy", "keys", "list")
}

func (p *project) testReload(t *testing.T) {
	p.edit(t, "config/idemproxy.yaml", `(?m)^routes:\n`, "routes:\n  - {name: refunds, path: /refunds}\n")
	testenv.Eventually(t, "every proxy requires a key on the new route", func() bool {
		for range 4 {
			if !strings.Contains(run(t, exec.Command("curl", "-s", "-d", "", p.url+"/refunds")), "missing_key") {
				return false
			}
		}
		return true
	})
}

// Unguarded requests keep working while the store is down, and its records survive the crash.
func (p *project) testStoreOutage(t *testing.T, store string) {
	key := rand.Text()
	first := traffic.Pay(t.Context(), client, p.url, key, 0)
	result := p.underLoad(t, func(load *traffic.Load) {
		p.compose(t, "kill", store)
		if res := traffic.Pay(t.Context(), client, p.url, rand.Text(), 0); res.Code != "store_unavailable" {
			t.Errorf("got %v, want store_unavailable", res)
		}
		before := load.Result()
		load.Await("requests during the outage", func(r traffic.Result) bool { return r.Unguarded > before.Unguarded+200 })
		p.compose(t, "start", store)
	})
	if result.UnguardedFailed > 0 {
		t.Error("unguarded requests failed")
	}
	if again := traffic.Pay(t.Context(), client, p.url, key, 0); !again.Replayed || again.Body != first.Body {
		t.Errorf("got %v after the crash, want a replay of %v", again, first)
	}
}

// Without redeploy.sh, clients can't connect for a while, but every payment completes.
func (p *project) testRecreateProxies(t *testing.T, proxies ...string) {
	result := p.underLoad(t, func(*traffic.Load) { p.up(t, append([]string{"--no-deps", "--force-recreate"}, proxies...)...) })
	if result.Completed != len(result.Keys) {
		t.Error("not every payment completed")
	}
}

// Docker restarts a crashed proxy. The payments that it was forwarding have unknown outcomes.
func (p *project) testProxyCrash(t *testing.T) {
	id := p.container(t, "idemproxy")
	p.underLoad(t, func(*traffic.Load) {
		run(t, exec.Command("sh", "-c", "kill -KILL "+docker(t, "inspect", "--format", "{{.State.Pid}}", id)))
		testenv.Eventually(t, "Docker has restarted the proxy", func() bool {
			return docker(t, "inspect", "--format", "{{.RestartCount}} {{.State.Health.Status}}", id) == "1 healthy"
		})
	})
}

// Grafana has no stand-in image, so this test starts only Prometheus.
func TestObservability(t *testing.T) {
	parallel(t)
	p := newProject(t, "compose.ha.yaml", "compose.observability.yaml")
	p.up(t, "prometheus", "entry")
	query := func(path string) string {
		return traffic.Get(t.Context(), client, fmt.Sprintf("http://%s:9092/api/v1/%s", p.host, path)).Body
	}
	testenv.Eventually(t, "Prometheus scrapes both proxies", func() bool { return strings.Contains(query("query?query=sum(up)"), `"2"`) })
	if rules := query("rules"); !strings.Contains(rules, "IdemproxyUnknownOutcome") {
		t.Errorf("the alerts are not loaded: %s", rules)
	}
}

// A second click gets the first click's page, even after the proxy has restarted.
func TestLegacyShop(t *testing.T) {
	parallel(t)
	p := newLegacyProject(t)
	p.edit(t, "config/idemproxy.yaml", "fingerprint: 15s", "fingerprint: 10m") // must outlast the restart
	p.write(t, "shop/crash.php", `<?php throw new Exception("the database is down");`)
	p.compose(t, "up", "--detach", "--wait")
	cookies := filepath.Join(t.TempDir(), "cookies")
	browse := func(route string, args ...string) *exec.Cmd {
		return exec.Command("curl", append(args, "-skf", "-b", cookies, "-c", cookies, "https://"+p.host+":8443/index.php?route="+route)...)
	}
	responds := func() bool { return browse("").Run() == nil }
	testenv.Eventually(t, "the shop responds", responds)
	first := run(t, browse("checkout/confirm", "-d", "x=37&y=12"))
	p.wantKeys(t, "idemproxy", "checkout")
	p.compose(t, "restart", "idemproxy")
	testenv.Eventually(t, "the shop responds again", responds)
	wantExit(t, browse("checkout/confirm", "-d", "x=38&y=12"), 0, first)
	wantExit(t, browse(""), 0, "customers: 1")
	wantExit(t, exec.Command("curl", "-sk", "-w", "status %{http_code}", "https://"+p.host+":8443/crash.php"), 0, "status 500")
	wantExit(t, browse("cart/add", "-d", "", "-w", "%{http_code} %{redirect_url}"), 0, fmt.Sprintf("%d https://%s:8443/", http.StatusFound, p.host))
}

// When a proxy is replaced under traffic and gets a new address, nginx finds that address.
func TestLegacyDeploys(t *testing.T) {
	parallel(t)
	p := newLegacyProject(t)
	p.provider, p.url = newProvider(t), "http://"+p.host+":8443"
	p.edit(t, "nginx.conf", "443 ssl", "443")
	p.edit(t, "compose.yaml", `image: php:.*\n.*`, fmt.Sprintf(`image: shop:1
    environment: {LISTEN: ":80", BOOT_DELAY: 2s, PROVIDER_URL: %q}`, p.provider.URL))
	p.edit(t, "config/idemproxy.yaml", `(?m)^store:\n`, "${0}  "+storeTimeout+"\n")
	p.edit(t, "config/idemproxy.yaml", `\z`, "  - {name: default, path: /payments, missing_header: reject, replay_header: X-Idempotent-Replay}\n")
	p.up(t)
	p.wantReplaced(t, "shop")
	wantOwnPayments(t, p)

	// Docker gives a new container the lowest free address, so occupy each proxy's old one.
	network := docker(t, "inspect", "--format", "{{.HostConfig.NetworkMode}}", p.container(t, "nginx"))
	address := func(container string) string {
		return docker(t, "inspect", "--format", fmt.Sprintf("{{(index .NetworkSettings.Networks %q).IPAddress}}", network), container)
	}
	paid := p.pay(t)
	result := p.underLoad(t, func(*traffic.Load) {
		run(t, p.redeploy(p.bothProxies()...))
		for _, proxy := range p.bothProxies() {
			old := address(p.container(t, proxy))
			p.compose(t, "stop", proxy)
			start(t, "--network", network, "--env", "BOOT_DELAY=1h", "shop:1")
			p.compose(t, "up", "--detach", "--wait", "--no-deps", "--force-recreate", proxy)
			if address(p.container(t, proxy)) == old {
				t.Fatalf("%s has kept the address %s", proxy, old)
			}
			p.awaitRotation(t, proxy, paid)
		}
	})
	// nginx doesn't poll /readyz, so a connection can be in the accept queue of a proxy that stops.
	// nginx then repeats a GET, but leaves a POST to the client.
	if result.UnguardedFailed > 0 || result.Completed != len(result.Keys) {
		t.Error("want no failed GET requests, and every payment to complete")
	}
}
