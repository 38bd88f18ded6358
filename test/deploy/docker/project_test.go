//go:build linux

package docker

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

const (
	root  = "../../.."
	image = "idemproxy:local"
	// storeTimeout replaces the default, because parallel tests can starve a store of CPU time or
	// disk access for longer.
	storeTimeout = "timeout: 5s"
)

// client opens a connection per request, so that it never uses one to a stopped container.
var client = &http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}

func requireEngine(t *testing.T) {
	t.Helper()
	if os.Getenv("DOCKER_E2E") == "" {
		t.Skip("needs a Docker engine; run make test SUITE=docker")
	}
}

var buildImage = sync.OnceValues(func() ([]byte, error) {
	return exec.Command("docker", "build", "--tag", image, root).CombinedOutput()
})

// parallel builds the image if necessary, and marks the test as parallel.
func parallel(t *testing.T) {
	t.Helper()
	requireEngine(t)
	t.Parallel()
	if out, err := buildImage(); err != nil {
		t.Fatalf("docker build: %v\n%s", err, out)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	check(t, err)
	return string(text)
}

// run returns a command's standard output, and fails the test if the command fails.
func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// wantExit checks a command's exit code, and that its output contains text.
func wantExit(t *testing.T, cmd *exec.Cmd, code int, text string) {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
		t.Errorf("%s: got %v, want exit code %d and %q in:\n%s", cmd, err, code, text, out)
	}
}

func docker(t *testing.T, args ...string) string {
	t.Helper()
	return run(t, exec.Command("docker", args...))
}

var lastAddress atomic.Int32

// newAddress returns an unused loopback address, so that parallel tests can publish the same port.
func newAddress() string { return fmt.Sprintf("127.0.1.%d", lastAddress.Add(1)) }

// A project is a private copy of a Compose example.
type project struct {
	dir      string // outside the checkout
	host     string // replaces 127.0.0.1 in published ports
	url      string
	provider *traffic.Provider // set by useShop
	service  string            // the guarded service, whose name replaces the word app in the pages
	proxy    string            // the service of its first proxy
	proxies  string            // PROXIES for redeploy.sh
}

// bothProxies returns the services of the two instances.
func (p *project) bothProxies() []string { return []string{p.proxy, p.proxy + "-2"} }

// copyExamples returns a project whose directory is a copy of deploy/docker, with new secrets.
func copyExamples(t *testing.T) *project {
	t.Helper()
	p := openProject(t)
	for from, to := range map[string]string{"docker": ".", "prometheus": "../prometheus", "grafana": "../grafana"} {
		check(t, os.CopyFS(filepath.Join(p.dir, to), os.DirFS(filepath.Join(root, "deploy", from))))
	}
	check(t, os.RemoveAll(filepath.Join(p.dir, "secrets"))) // from running the example in the checkout
	run(t, p.command("./create-secrets.sh"))
	return p
}

// newProject copies an example, and renames its files as their comments say. It doesn't start it.
func newProject(t *testing.T, files ...string) *project {
	t.Helper()
	p := copyExamples(t)
	for _, file := range files {
		p.publishOnOwnAddress(t, file)
		const advice = "rename this file to "
		name := strings.TrimPrefix(find(t, read(t, filepath.Join(p.dir, file)), advice+`\S+yaml`), advice)
		check(t, os.Rename(filepath.Join(p.dir, file), filepath.Join(p.dir, name)))
	}
	return p
}

// newLegacyProject is like newProject, for the legacy example.
func newLegacyProject(t *testing.T) *project {
	t.Helper()
	p := openProject(t)
	check(t, os.CopyFS(p.dir, os.DirFS(root+"/deploy/docker/legacy")))
	run(t, exec.Command("cp", root+"/deploy/docker/redeploy.sh", p.dir))
	p.publishOnOwnAddress(t, "compose.yaml")
	return p
}

func (p *project) publishOnOwnAddress(t *testing.T, file string) {
	t.Helper()
	p.edit(t, file, `ports: \["127\.0\.0\.1:`, `ports: ["`+p.host+":")
}

// openProject returns an empty project with its own address, and its own directory, after which
// Compose names it. It is removed when the test ends.
func openProject(t *testing.T) *project {
	t.Helper()
	p := &project{host: newAddress(), service: "app", proxy: "idemproxy"}
	name := "test-" + strings.ReplaceAll(p.host, ".", "-")
	p.dir, p.url = filepath.Join(t.TempDir(), name), "http://"+p.host+":8080"
	check(t, os.Mkdir(p.dir, 0o755))
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := p.command("docker", "compose", "-p", name, "logs", "--tail", "15").CombinedOutput()
			t.Logf("%s", logs)
		}
		p.compose(t, "-p", name, "down", "--volumes", "--remove-orphans", "--timeout", "0")
	})
	return p
}

func (p *project) write(t *testing.T, file, text string) {
	t.Helper()
	file = filepath.Join(p.dir, file)
	check(t, os.MkdirAll(filepath.Dir(file), 0o755))
	check(t, os.WriteFile(file, []byte(text), 0o644))
}

// edit replaces the matches of pattern in a file. Like most editors, it writes a new file and
// renames it. It returns a function that undoes the edit.
func (p *project) edit(t *testing.T, file, pattern, replacement string) (undo func()) {
	t.Helper()
	file = filepath.Join(p.dir, file)
	before, err := os.ReadFile(file)
	check(t, err)
	re := regexp.MustCompile(pattern)
	if !re.Match(before) {
		t.Fatalf("%s does not match %s", file, pattern)
	}
	save := func(text []byte) {
		check(t, os.WriteFile(file+".new", text, 0o644))
		check(t, os.Rename(file+".new", file))
	}
	save(re.ReplaceAll(before, []byte(replacement)))
	return func() { save(before) }
}

// useShop replaces the sample application with the test application, as a user would. The shop has
// no health check, boots slowly, and calls a payment provider outside Docker. It also sets
// storeTimeout.
func (p *project) useShop(t *testing.T) { p.useShopIn(t, "compose.yaml") }

func (p *project) useShopIn(t *testing.T, file string) {
	t.Helper()
	p.provider = newProvider(t)
	p.edit(t, "config/idemproxy.yaml", `(?m)^store:\n`, "${0}  "+storeTimeout+"\n")
	p.edit(t, file, `(?m)^  app:\n    image: .*\n(?:    pull_policy: .*\n)?    command: .*\n    healthcheck: .*\n`,
		fmt.Sprintf("  app:\n    image: shop:1\n    environment: {LISTEN: \":3000\", BOOT_DELAY: 5s, PROVIDER_URL: %q}\n", p.provider.URL))
}

func (p *project) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = p.dir
	cmd.Env = cmd.Environ() // so that callers can append to it
	return cmd
}

func (p *project) compose(t *testing.T, args ...string) string {
	t.Helper()
	return run(t, p.command("docker", append([]string{"compose"}, args...)...))
}

// up starts the project and waits until the application responds through the proxy.
func (p *project) up(t *testing.T, services ...string) {
	t.Helper()
	p.compose(t, append([]string{"up", "--detach", "--wait"}, services...)...)
	p.awaitApplication(t)
}

func (p *project) awaitApplication(t *testing.T) {
	t.Helper()
	testenv.Eventually(t, "the application responds", func() bool {
		return traffic.Get(t.Context(), client, p.url+"/payments").Status == http.StatusOK
	})
}

// container returns the ID of a service's running container.
func (p *project) container(t *testing.T, service string) string {
	t.Helper()
	return p.compose(t, "ps", "--quiet", service)
}

// underLoad returns the totals of a load that runs from before event until after it.
func (p *project) underLoad(t *testing.T, event func(*traffic.Load)) traffic.Result {
	t.Helper()
	load := traffic.Start(t, traffic.Options{URL: p.url, Provider: p.provider, Slowest: 2 * time.Second})
	event(load)
	load.AwaitPayments()
	result := load.Stop()
	if result.Duplicates+result.Bypassed > 0 {
		t.Error("a payment was executed twice, or a request bypassed the proxy")
	}
	return result
}

// flawless checks that no request fails while event runs under load.
func (p *project) flawless(t *testing.T, event func()) {
	t.Helper()
	if result := p.underLoad(t, func(*traffic.Load) { event() }); !result.Flawless() {
		t.Error("want no failed requests and no unknown outcomes")
	}
}
