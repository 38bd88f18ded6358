//go:build linux

package docker

import (
	"crypto/rand"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/testenv"
)

// A procedure is a section of the documentation. The tests take their commands from it.
type procedure string

func readProcedure(t *testing.T, file, heading string) procedure {
	t.Helper()
	_, text, found := strings.Cut(read(t, root+"/docs/"+file), "\n"+heading+"\n")
	if !found {
		t.Fatalf("%s has no section %q", file, heading)
	}
	text, _, _ = strings.Cut(text, "\n##")
	return procedure(text)
}

// code returns the first code span, or line of a code block, that contains text.
func (d procedure) code(t *testing.T, text string) string {
	t.Helper()
	return strings.TrimSpace(find(t, string(d), "[^`\n]*"+regexp.QuoteMeta(text)+"[^`\n]*"))
}

// find returns the first match of pattern, which must exist.
func find(t *testing.T, text, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindString(text)
	if match == "" {
		t.Fatalf("no match for %s in:\n%s", pattern, text)
	}
	return match
}

func (p *project) shell(script string) *exec.Cmd { return p.command("sh", "-c", script) }

// TestMigration follows the Compose guide from Redis to PostgreSQL under load.
func TestMigration(t *testing.T) {
	requireFull(t)
	parallel(t)
	const file, config, oldConfig, newConfig = "compose.ha.yaml", "config/idemproxy.yaml", "config/old.yaml", "config/new.yaml"
	const storeSection = `(?m)^store:\n(  .*\n)+`
	guide := readProcedure(t, "guides/compose.md", "## Migrate")
	p := newProject(t, file)
	p.useShop(t)
	p.edit(t, config, `(?m)^    path: /payments\n`, "${0}    ttl: 40s\n") // so that the old store empties
	p.up(t)
	load := traffic.Start(t, traffic.Options{URL: p.url, Provider: p.provider, Slowest: 2 * time.Second, LateRetries: 25 * time.Second})
	endStep := func() {
		run(t, p.shell(guide.code(t, "./redeploy.sh")))
		load.AwaitPayments()
	}

	run(t, p.command("cp", config, oldConfig))
	p.edit(t, file, `(?m)^    IDEMPROXY_STORE_.*\n`, "")
	p.edit(t, oldConfig, storeSection, find(t, string(guide), storeSection)+"  "+storeTimeout+"\n")
	run(t, p.command("cp", oldConfig, newConfig))
	p.edit(t, newConfig, storeSection, "store: {"+storeTimeout+", type: postgres, postgres: {url_file: /run/secrets/postgres-url}}\n")
	example := read(t, filepath.Join(p.dir, "compose.postgres.yaml"))
	p.edit(t, file, `(?m)^services:\n`, "${0}"+find(t, example, `(?m)^  postgres:\n(    .*\n)+`))
	p.edit(t, file, `\z`, "  postgres: {}\n"+find(t, example, `(?ms)^secrets:.*`))
	p.edit(t, file, `(?m)^x-proxy: .*\n`, "${0}  secrets: [postgres-url]\n")
	run(t, p.shell(guide.code(t, "docker compose up")))

	p.edit(t, oldConfig, `\z`, guide.code(t, "migrate: {to:")+"\n")
	p.edit(t, file, `(?m)^  environment:\n`, "${0}    "+guide.code(t, "/etc/idemproxy/old.yaml")+"\n")
	endStep()

	removeMigrate := p.edit(t, newConfig, `\z`, guide.code(t, "migrate: {from:")+"\n")
	p.edit(t, file, `IDEMPROXY_CONFIG: .*`, guide.code(t, "/etc/idemproxy/new.yaml"))
	endStep()

	gauge := guide.code(t, "idemproxy_migration_keys")
	if !testenv.Poll(3*time.Minute, func() bool {
		out, _ := p.shell(gauge).Output() // the gauge is absent until the first count
		return strings.HasSuffix(string(out), " 0\n")
	}) {
		t.Fatalf("the old store still has keys: %s", run(t, p.shell(gauge)))
	}
	removeMigrate()
	endStep()

	p.compose(t, "rm", "--stop", "--force", "redis")
	load.AwaitPayments()
	if result := load.Stop(); !result.Flawless() || result.Bypassed > 0 || result.LateRetries == 0 {
		t.Error("want late retries, but no duplicates, failed requests, or unknown outcomes")
	}
}

// TestDataLoss follows the runbook after a store has lost everything, including the keys of proxies
// that redeploy.sh has replaced.
func TestDataLoss(t *testing.T) {
	requireFull(t)
	parallel(t)
	for file, loseData := range map[string]string{
		"compose.ha.yaml": "docker compose exec -T redis redis-cli flushall",
		"compose.postgres.yaml": `volume=$(docker compose config | sed -n 's/^name: //p')_postgres &&
			docker compose rm --stop --force postgres && docker volume rm "$volume" && docker compose up --detach --wait postgres`,
	} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			p := newProject(t, file)
			p.useShop(t)
			p.up(t)
			p.testDataLoss(t, loseData)
		})
	}
}

func (p *project) testDataLoss(t *testing.T, loseData string) {
	runbook := readProcedure(t, "operations/troubleshooting.md", "### The store lost data")
	inCompose := strings.NewReplacer("idemproxy keys", runbook.code(t, "docker compose exec")+" keys", " -c idemproxy.yaml", "")
	step := func(text string) *exec.Cmd { return p.shell(inCompose.Replace(runbook.code(t, text))) }
	processes := func() string {
		return docker(t, "inspect", "--format", "{{.State.StartedAt}}", p.container(t, "proxy-1"), p.container(t, "proxy-2"))
	}
	awaitAlert := func(value string) {
		for _, proxy := range bothProxies {
			testenv.Eventually(t, "the data loss gauge of "+proxy+" is "+value, func() bool {
				metrics := p.compose(t, "exec", "-T", "entry", "wget", "-qO-", "http://"+proxy+":9090/metrics")
				return strings.Contains(metrics, "\nidemproxy_store_data_loss_unacknowledged "+value)
			})
		}
	}

	unknown := p.leaveUnknownOutcome(t)
	paid := p.underLoad(t, func(*traffic.Load) { run(t, p.redeploy(bothProxies...)) })
	before := processes()
	run(t, p.shell(loseData))
	awaitAlert("1")

	run(t, step("docker compose logs"))
	wantExit(t, step("| idemproxy keys restore"), 0, "cannot verify that the logs are complete")

	wantHeld := func(key, code string) {
		res := traffic.Pay(t.Context(), client, p.url, key, 0)
		if n := p.provider.Charges(key); res.Status != http.StatusConflict || res.Code != code || n != 1 {
			t.Fatalf("got %v after %d executions, want 409 %s after one", res, n, code)
		}
	}
	p.awaitStore(t)
	for _, key := range paid.Keys {
		wantHeld(key, "response_not_stored")
	}
	wantHeld(unknown, "outcome_unknown")
	p.wantReplay(t, p.pay(t))

	run(t, step("idemproxy keys acknowledge-loss"))
	awaitAlert("0")
	run(t, step("docker compose logs"))
	if twice := run(t, step("uniq -d")); twice != "" {
		t.Errorf("the runbook reports duplicates: %s", twice)
	}
	hash := find(t, run(t, step("idemproxy keys list")), `[\w-]{43}`)
	run(t, p.shell(inCompose.Replace("idemproxy keys resolve --executed --hash="+hash)))
	wantHeld(unknown, "response_not_stored")
	if processes() != before {
		t.Error("a proxy was restarted")
	}
}

// awaitStore waits until neither proxy reports a store outage.
func (p *project) awaitStore(t *testing.T) {
	t.Helper()
	for _, proxy := range bothProxies {
		testenv.Eventually(t, proxy+" can use the store", func() bool { return !strings.HasPrefix(p.readiness(t, proxy), "ready, but the store") })
	}
}

// leaveUnknownOutcome makes the application crash during a payment, and returns the payment's key.
func (p *project) leaveUnknownOutcome(t *testing.T) string {
	t.Helper()
	key := rand.Text()
	done := make(chan traffic.Response, 1)
	go func() { done <- traffic.Pay(t.Context(), client, p.url, key, 25*time.Second) }()
	testenv.Eventually(t, "the payment is running", func() bool { return p.provider.Charges(key) == 1 })
	p.compose(t, "kill", "app")
	<-done
	p.up(t, "app")
	return key
}
