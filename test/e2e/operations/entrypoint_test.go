package operations

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// proxyWrapper is the idemproxy that the entry script finds on its PATH. It saves its process ID
// and becomes the real binary.
const proxyWrapper = `#!/bin/sh
echo $$ >proxy.pid
exec "$BINARY" "$@"
`

// serviceScript stands in for the service's process, while a harness.Upstream handles the requests.
// It reports whether the proxy was still running at SIGTERM. SIGUSR1 makes it exit with 0.
const serviceScript = `
trap 'kill -0 "$(cat proxy.pid)" 2>/dev/null && echo "service stopped first" || echo "service stopped last"; exit 0' TERM
trap 'exit 0' USR1
echo $$ >service.pid
while :; do sleep 0.1; done
`

// A container is a run of deploy/entrypoint/entrypoint.sh. The process of its Proxy is the script.
type container struct {
	*harness.Proxy
	pids map[string]int // of "proxy" and "service"
}

func startContainer(t *testing.T, up *harness.Upstream) container {
	t.Helper()
	script, err := filepath.Abs("../../../deploy/entrypoint/entrypoint.sh")
	if err != nil {
		t.Fatal(err)
	}
	c, dir := container{Proxy: harness.NewProxy(t), pids: map[string]int{}}, t.TempDir()
	config := harness.Config{
		Store: harness.FileStoreAt(filepath.Join(dir, "keys.db")), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Server: "shutdown_grace: 1m",
	}
	harness.WriteFile(t, c.ConfigFile, config.YAML(c.Addr, c.AdminAddr))
	// Another test's fork could inherit a file that this process writes, and make its execution
	// fail with ETXTBSY.
	install := testenv.Command("sh", "-c", `printf %s "$1" >"$0" && chmod +x "$0"`, filepath.Join(dir, "idemproxy"), proxyWrapper)
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("write the wrapper: %v\n%s", err, out)
	}

	cmd := testenv.Command(script, "sh", "-c", serviceScript)
	cmd.Env = append(cmd.Env, "PATH="+dir+":"+os.Getenv("PATH"), "BINARY="+c.Binary, "IDEMPROXY_CONFIG="+c.ConfigFile)
	cmd.Dir, cmd.SysProcAttr = dir, testenv.ChildAttr()
	cmd.SysProcAttr.Setpgid = true // so that the cleanup also kills the script's children
	c.Process = testenv.StartProcess(t, cmd, testenv.Responds("http://"+c.AdminAddr+"/readyz", 200))
	for _, name := range []string{"proxy", "service"} {
		harness.Eventually(t, "the process ID of the "+name, func() bool {
			c.pids[name], err = strconv.Atoi(strings.TrimSpace(testenv.LogFile(filepath.Join(dir, name+".pid")).String()))
			return err == nil
		})
	}
	return c
}

// wantExit waits for the script to exit. It checks the exit code and the output, and that neither
// child is left.
func (c container) wantExit(t *testing.T, code int, output string) {
	t.Helper()
	harness.Receive(t, "the script to exit", c.Exited)
	if got := c.Cmd.ProcessState.ExitCode(); got != code || !strings.Contains(c.Log.String(), output) {
		t.Errorf("got exit code %d, want %d and the output %q", got, code, output)
	}
	for name, pid := range c.pids {
		if syscall.Kill(pid, 0) == nil {
			t.Errorf("the %s is still running", name)
		}
	}
}

// A request that is running at the signal completes and is recorded, even if the signal is
// repeated.
func TestEntrypointStopsTheProxyFirst(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			gate := harness.NewGate(t)
			up := harness.NewUpstream(t, harness.Gated(gate, harness.Created))
			c := startContainer(t, up)
			request := harness.Request{Key: harness.NewKey(), Body: "x"}
			pending := c.SendAsync(request)
			gate.AwaitArrival(t)

			_ = c.Cmd.Process.Signal(signal)
			c.AwaitListenerClosed(t)
			_ = c.Cmd.Process.Signal(signal)
			if c.ExitsWithin(200 * time.Millisecond) {
				t.Fatal("the script exited during a request")
			}
			gate.Open()
			first := pending.Wait(t).WantFresh(t, 201)
			c.wantExit(t, 0, "service stopped last")

			next := harness.NewProxy(t)
			next.Addr, next.AdminAddr = c.Addr, c.AdminAddr
			next.Launch("serve", "--config", c.ConfigFile).Send(t, request).WantReplayOf(t, first)
			up.WantExecutions(t, 1)
		})
	}
}

func TestEntrypointExitsWithEitherProcess(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, victim string
		signal       syscall.Signal
		code         int
		output       string
	}{
		{"proxy is killed", "proxy", syscall.SIGKILL, 137, "service stopped last"},
		{"service is killed", "service", syscall.SIGKILL, 137, "the service exited with code 137"},
		{"service exits with 0", "service", syscall.SIGUSR1, 1, "the service exited with code 0"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := startContainer(t, harness.NewUpstream(t, harness.Created))
			if err := syscall.Kill(c.pids[test.victim], test.signal); err != nil {
				t.Fatal(err)
			}
			c.wantExit(t, test.code, test.output)
		})
	}
}
