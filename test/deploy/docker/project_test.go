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
	files    []string
	host     string // replaces 127.0.0.1 in published ports
	url      string
	provider *traffic.Provider // set by useShop
	service  string            // the guarded service, whose name replaces the word app in the pages
	proxy    string            // the service of its first proxy
}

// bothProxies returns the services of the two instances.
func (p *project) bothProxies() []string { return []string{p.proxy, p.proxy + "-2"} }

// newProject copies an example without starting it. It is removed when the test ends.
func newProject(t *testing.T, files ...string) *project {
	t.Helper()
	deploy := t.TempDir()
	for _, dir := range []string{"docker", "prometheus", "grafana"} {
		check(t, os.CopyFS(filepath.Join(deploy, dir), os.DirFS(filepath.Join(root, "deploy", dir))))
	}
	p := openProject(t, filepath.Join(deploy, "docker"), files...)
	for _, file := range files {
		p.edit(t, file, `ports: \["127\.0\.0\.1:`, `ports: ["`+p.host+":")
	}
	return p
}

// openProject gives the project in dir its own name and address. It is removed when the test ends.
func openProject(t *testing.T, dir string, files ...string) *project {
	t.Helper()
	p := &project{dir: dir, files: files, host: newAddress(), service: "app", proxy: "idemproxy"}
	p.url = "http://" + p.host + ":8080"
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := p.command("docker", "compose", "logs", "--tail", "15").CombinedOutput()
			t.Logf("%s", logs)
		}
		p.compose(t, "down", "--volumes", "--timeout", "0")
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
func (p *project) useShop(t *testing.T) {
	t.Helper()
	p.provider = newProvider(t)
	p.edit(t, "config/idemproxy.yaml", `(?m)^store:\n`, "${0}  "+storeTimeout+"\n")
	p.edit(t, p.files[0], `(?m)^  app:\n    image: .*\n(?:    pull_policy: .*\n)?    command: .*\n    healthcheck: .*\n`,
		fmt.Sprintf("  app:\n    image: shop:1\n    environment: {LISTEN: \":3000\", BOOT_DELAY: 5s, PROVIDER_URL: %q}\n", p.provider.URL))
}

func (p *project) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), "COMPOSE_FILE="+strings.Join(p.files, ":"), "COMPOSE_PROJECT_NAME=test-"+strings.ReplaceAll(p.host, ".", "-"))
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
