//go:build linux

package docker

import (
	"crypto/rand"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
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

// TestDataLoss follows the runbook after a store has lost everything. It must find a duplicate
// whose first execution was logged by a proxy that redeploy.sh has replaced.
func TestDataLoss(t *testing.T) {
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
	runbook := readProcedure(t, "operations/troubleshooting.md", "## The store lost data")
	inCompose := strings.NewReplacer("idemproxy keys", runbook.code(t, "docker compose exec")+" keys", " -c idemproxy.yaml", "")
	step := func(text string) *exec.Cmd {
		return p.shell(strings.ReplaceAll(inCompose.Replace(runbook.code(t, text)), "app-idemproxy", p.proxy))
	}
	processes := func() string {
		return docker(t, "inspect", "--format", "{{.State.StartedAt}}", p.container(t, "idemproxy"), p.container(t, "idemproxy-2"))
	}
	awaitAlert := func(value string) {
		for _, proxy := range p.bothProxies() {
			testenv.Eventually(t, "the data loss gauge of "+proxy+" is "+value, func() bool {
				metrics := p.compose(t, "exec", "-T", "entry", "wget", "-qO-", "http://"+proxy+":9090/metrics")
				return strings.Contains(metrics, "\nidemproxy_store_data_loss_unacknowledged "+value)
			})
		}
	}

	lost := p.pay(t)
	p.underLoad(t, func(*traffic.Load) { run(t, p.redeploy(p.bothProxies()...)) })
	before := processes()
	run(t, p.shell(loseData))
	awaitAlert("1")

	run(t, step("idemproxy keys acknowledge-loss"))
	awaitAlert("0")
	p.awaitStore(t)
	p.wantReplay(t, p.pay(t))

	res := traffic.Pay(t.Context(), client, p.url, lost.key, 0)
	if n := p.provider.Charges(lost.key); res.Status != http.StatusCreated || n != 2 {
		t.Fatalf("got %v after %d executions, want the lost key to execute again", res, n)
	}
	var twice []string
	testenv.Eventually(t, "the runbook reports a duplicate", func() bool {
		run(t, step("docker compose logs"))
		twice = strings.Fields(run(t, step("uniq -d")))
		return len(twice) > 0
	})
	if len(twice) != 1 {
		t.Errorf("got the duplicates %q, want one", twice)
	}

	p.resolveUnknownOutcome(t)
	if processes() != before {
		t.Error("a proxy was restarted")
	}
}

// awaitStore waits until neither proxy reports a store outage.
func (p *project) awaitStore(t *testing.T) {
	t.Helper()
	for _, proxy := range p.bothProxies() {
		testenv.Eventually(t, proxy+" can use the store", func() bool { return !strings.HasPrefix(p.readiness(t, proxy), "ready, but the store") })
	}
}

// resolveUnknownOutcome makes the application crash during a payment, and resolves the payment's
// key.
func (p *project) resolveUnknownOutcome(t *testing.T) {
	t.Helper()
	key := rand.Text()
	pay := func() traffic.Response { return traffic.Pay(t.Context(), client, p.url, key, 25*time.Second) }
	done := make(chan traffic.Response, 1)
	go func() { done <- pay() }()
	testenv.Eventually(t, "the payment is running", func() bool { return p.provider.Charges(key) == 1 })
	p.compose(t, "kill", "app")
	<-done
	p.up(t, "app")

	wantHeld := func(code string) {
		res := pay()
		if n := p.provider.Charges(key); res.Status != http.StatusConflict || res.Code != code || n != 1 {
			t.Fatalf("got %v after %d executions, want 409 %s after one", res, n, code)
		}
	}
	wantHeld("outcome_unknown")
	hash := find(t, p.compose(t, "exec", "-T", "idemproxy", "/idemproxy", "keys", "list", "--state", "unknown"), `[\w-]{43}`)
	p.compose(t, "exec", "-T", "idemproxy", "/idemproxy", "keys", "resolve", "--executed", "--hash="+hash)
	wantHeld("response_not_stored")
}
