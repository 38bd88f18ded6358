// Package migrate tests changing the store or the key settings of a live service.
package migrate

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

func TestMain(m *testing.M) { harness.Main(m) }

// A migration is an upstream and two configuration files. Without a step, each file knows only its own store.
type migration struct {
	*harness.Upstream
	old, next harness.Config
}

func newMigration(t *testing.T, from, to harness.Store, oldRoutes, newRoutes string) *migration {
	t.Helper()
	up := harness.NewUpstream(t, harness.Created)
	return &migration{
		Upstream: up,
		old:      harness.Config{Store: from, UpstreamURL: up.URL, Routes: oldRoutes},
		next:     harness.Config{Store: to, UpstreamURL: up.URL, Routes: newRoutes},
	}
}

// addIdentity returns a migration that also adds an identity to the payments route.
func addIdentity(t *testing.T, from, to harness.Store) *migration {
	t.Helper()
	return newMigration(t, from, to, harness.PaymentsRoute, harness.AccountPaymentsRoute)
}

// write writes cfg to a file with the given name, and returns its path.
func write(t *testing.T, name string, cfg harness.Config) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	harness.WriteFile(t, file, cfg.YAML("127.0.0.1:1", "127.0.0.1:2"))
	return file
}

// step1 returns the old configuration with migrate.to. Messages call the other file new.yaml.
func (m *migration) step1(t *testing.T) harness.Config {
	t.Helper()
	cfg := m.old
	cfg.Migrate = fmt.Sprintf("to: %q", write(t, "new.yaml", m.next))
	return cfg
}

// step2 returns the new configuration with migrate.from. Messages call the other file old.yaml.
func (m *migration) step2(t *testing.T) harness.Config {
	t.Helper()
	cfg := m.next
	cfg.Migrate = fmt.Sprintf("from: %q", write(t, "old.yaml", m.old))
	return cfg
}

// startSteps starts an instance of each step.
func (m *migration) startSteps(t *testing.T) (first, second *harness.ControlledProxy) {
	t.Helper()
	first = harness.StartWithControl(t, m.step1(t))
	return first, harness.StartWithControl(t, m.step2(t))
}

// sendWith sends req while the upstream responds with h.
func (m *migration) sendWith(t *testing.T, p *harness.Proxy, req harness.Request, h harness.Handler) *harness.Response {
	t.Helper()
	m.SetHandler(h)
	defer m.SetHandler(harness.Created)
	return p.Send(t, req)
}

// lose sends req and leaves its outcome unknown.
func (m *migration) lose(t *testing.T, p *harness.Proxy, req harness.Request) harness.Request {
	t.Helper()
	m.sendWith(t, p, req, harness.TruncateResponse()).WantRejected(t, 502, "upstream_failed")
	return req
}

// hold sends req and returns once it is running. finish lets it complete and returns its response.
func (m *migration) hold(t *testing.T, p *harness.Proxy, req harness.Request) (finish func() *harness.Response) {
	t.Helper()
	g := harness.NewGate(t)
	m.SetHandler(harness.Gated(g, harness.Created))
	defer m.SetHandler(harness.Created)
	pending := p.SendAsync(req)
	g.AwaitArrival(t)
	return func() *harness.Response {
		g.Open()
		return pending.Wait(t).WantFresh(t, 201)
	}
}

// newShim returns a shim that is not listening yet. Its port is not ephemeral, so no other socket gets it
// while the shim refuses connections.
func newShim(t *testing.T, target string) *testenv.Shim {
	shim := testenv.NewShim(testenv.FreeAddr(), target)
	t.Cleanup(shim.Close)
	return shim
}

// listen makes shim accept connections. It retries, because a child process holds a copy of a closed
// listener until it calls exec.
func listen(t *testing.T, shim *testenv.Shim) {
	t.Helper()
	var err error
	if !harness.Poll(func() bool { err = shim.Listen(); return err == nil }) {
		t.Fatal(err)
	}
}

// payment returns a request from alice with a unique key and body.
func payment(target string) harness.Request {
	body := fmt.Sprintf(`{"id":%q,"event":%q}`, harness.Unique("id"), harness.Unique("event"))
	return harness.Request{Target: target, Key: harness.NewKey(), Header: harness.AccountHeader(), Body: body}
}

// run runs idemproxy, checks its exit code and that its output contains all words, and returns the output.
func run(t *testing.T, args []string, wantExit int, words ...string) string {
	t.Helper()
	exit, stdout, stderr := harness.Run(t, args...)
	if exit != wantExit {
		t.Fatalf("%q: got exit code %d, want %d:\n%s%s", args, exit, wantExit, stdout, stderr)
	}
	for _, word := range words {
		if !strings.Contains(stdout+stderr, word) {
			t.Errorf("%q: the output lacks %q:\n%s%s", args, word, stdout, stderr)
		}
	}
	return stdout + stderr
}

// checkStore runs validate --check-store on cfg; see run.
func checkStore(t *testing.T, cfg harness.Config, wantExit int, words ...string) {
	t.Helper()
	run(t, []string{"validate", "--check-store", write(t, "idemproxy.yaml", cfg)}, wantExit, words...)
}

// wantNoStart checks that serve exits on cfg; see run.
func wantNoStart(t *testing.T, cfg harness.Config, wantExit int, words ...string) {
	t.Helper()
	p := harness.NewProxy(t)
	harness.WriteFile(t, p.ConfigFile, cfg.YAML(p.Addr, p.AdminAddr))
	run(t, []string{"serve", "--config", p.ConfigFile}, wantExit, words...)
}

type condition struct{ Code, Detail string }

func conditions(t *testing.T, p *harness.ControlledProxy) []condition {
	t.Helper()
	return harness.DecodeControl[struct{ Conditions []condition }](t, p.Call(t, "GET", "/api/status", ""), 200, "").Conditions
}

// awaitCondition waits for a health condition with the given code whose detail contains text.
func awaitCondition(t *testing.T, p *harness.ControlledProxy, code, text string) {
	t.Helper()
	var all []condition
	if !harness.Poll(func() bool {
		all = conditions(t, p)
		return slices.ContainsFunc(all, func(c condition) bool { return c.Code == code && strings.Contains(c.Detail, text) })
	}) {
		t.Fatalf("got conditions %q, want %s with %q", all, code, text)
	}
}

// unsafeWarning is logged by an instance whose migration can cause duplicates.
const unsafeWarning = "migration is unsafe"

// wantNoWarning stops p, so that its log is complete, and checks that it considered the migration safe.
func wantNoWarning(t *testing.T, p *harness.Proxy) {
	t.Helper()
	p.Stop()
	if log := p.Log.String(); strings.Contains(log, unsafeWarning) || strings.Contains(log, "key settings changed") {
		t.Errorf("got a false warning:\n%s", log)
	}
}
