package outage

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// nginxConfig serves the subdomains of shop.example, and a default site that is always up.
const nginxConfig = `
daemon off; master_process off; pid pid; error_log stderr;
events { worker_connections 768; } # as on Debian
http {
  access_log off;
  client_body_temp_path 1; proxy_temp_path 2; fastcgi_temp_path 3; uwsgi_temp_path 4; scgi_temp_path 5;
  %[3]s
  server { listen %[1]s default_server; return 200 "Welcome to nginx!"; }
  server { listen %[1]s; server_name *.shop.example; location / { %[2]s; } }
}`

func startNginx(t *testing.T, backend string) (url string, log fmt.Stringer) {
	t.Helper()
	addr := testenv.FreeAddr()
	return "http://" + addr, startNginxAt(t, addr, "proxy_pass http://"+backend).Log
}

// startNginxAt starts an nginx that serves the subdomains of shop.example with the given
// directives.
func startNginxAt(t *testing.T, addr, directives string) *testenv.Process {
	t.Helper()
	return startNginxWith(t, addr, "", directives)
}

// startNginxWith is like startNginxAt, and adds httpDirectives to the http block.
func startNginxWith(t *testing.T, addr, httpDirectives, directives string) *testenv.Process {
	t.Helper()
	dir := t.TempDir()
	config := filepath.Join(dir, "nginx.conf")
	harness.WriteFile(t, config, fmt.Sprintf(nginxConfig, addr, directives, httpDirectives))
	cmd := exec.Command(testenv.RequireProgram(t, "nginx"), "-e", "stderr", "-p", dir, "-c", config)
	return testenv.StartProcess(t, cmd, testenv.Listens(addr))
}

// The first failure must protect the other subdomains, so that each needn't lose an operation of
// its own.
func TestRestartWithManySubdomains(t *testing.T) {
	t.Parallel()
	const subdomains = 50
	s := startService(t, created)
	url, _ := startNginx(t, s.addr)
	_, c := startProxy(t, harness.Config{UpstreamURL: url, OutageTimeout: patient, Upstream: healthPath + ", preserve_host: true", Routes: harness.PaymentsRoute}, "/pay")
	for i := range subdomains {
		c.Hosts = append(c.Hosts, fmt.Sprintf("customer-%d.shop.example", i))
	}
	c.Send(t, subdomains)
	c.AwaitHealthPath(t)
	s.stop()
	c.SendDuringOutage(t, subdomains)
	s.start(t)
	// Usually one fails. A key waits only 100 ms for its host's first probe, which a busy machine
	// can exceed.
	c.WantFailedAtMost(t, subdomains/3, s.executions)
}

// startPause runs "idemproxy pause" with a command that lasts until endCommand is called. The pause
// must succeed.
func startPause(t *testing.T, p *harness.Proxy) (endCommand func()) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("the pause command finds the proxy through an abstract socket, which requires Linux")
	}
	// The command creates a file, and exits when the test has removed it.
	restarting := filepath.Join(t.TempDir(), "restarting")
	cmd := harness.Command("pause", "--instance", p.Addr, "--for", "5m", "--", "sh", "-c", `touch "$0"; while [ -e "$0" ]; do sleep 0.05; done`, restarting)
	pause := testenv.StartProcess(t, cmd, func() error {
		_, err := os.Stat(restarting)
		return err
	})
	return func() {
		if err := os.Remove(restarting); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if !pause.ExitsWithin(harness.Timeout) || !cmd.ProcessState.Success() {
				t.Errorf("pause did not succeed:\n%s", pause.Tail())
			}
		})
	}
}

// A pause must last until the service is back, although the default site answers throughout.
func TestPauseWithDefaultSite(t *testing.T) {
	t.Parallel()
	s := startService(t, created)
	url, nginxLog := startNginx(t, s.addr)
	p, c := startProxy(t, harness.Config{UpstreamURL: url, Upstream: "preserve_host: true", Routes: harness.PaymentsRoute}, "/pay")
	c.Hosts = []string{"www.shop.example"}
	c.Send(t, 5)

	endCommand := startPause(t, p)
	s.stop()
	c.Start(t, 30)
	// Like "systemctl restart", the command exits before the service listens again.
	endCommand()
	harness.Eventually(t, "nginx to miss the service three times", func() bool { return strings.Count(nginxLog.String(), "connect() failed") >= 3 })
	s.start(t)

	c.WantFailedAtMost(t, 0, s.executions)
}
