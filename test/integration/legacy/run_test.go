//go:build linux

package legacy

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// stopGrace is Docker's default grace period.
const stopGrace = 10 * time.Second

// spawn runs a server's command line in its own process group.
func spawn(t *testing.T, command string) *testenv.Process {
	t.Helper()
	cmd := exec.Command("sh", "-c", "exec "+command)
	cmd.Env, cmd.WaitDelay = append(os.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin"), time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	p, err := testenv.Spawn(cmd)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// An upstream is a running application server.
type upstream struct {
	server
	t        *testing.T
	dir      string
	addr     string
	children []*testenv.Process
	replacer *strings.Replacer
}

func (s server) run(t *testing.T) *upstream {
	t.Helper()
	testenv.RequireProgram(t, s.requires)
	dir := t.TempDir()
	root, err := filepath.Abs("../../../.cache/services/root") // see scripts/services.sh
	if err != nil {
		t.Fatal(err)
	}
	if !exists(root + "/usr/lib/apache2/modules") {
		root = ""
	}
	port := strconv.Itoa(testenv.FreePort())
	u := &upstream{server: s, t: t, dir: dir, addr: "127.0.0.1:" + port}
	u.replacer = strings.NewReplacer("{dir}", dir, "{port}", port, "{root}", root)
	s.files["executed"] = ""
	for name, content := range s.files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(u.replacer.Replace(content)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	// Some servers drop root privileges and still need access to these files.
	for name, mode := range map[string]os.FileMode{filepath.Dir(dir): 0o755, dir: 0o777, dir + "/executed": 0o666} {
		if err := os.Chmod(name, mode); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(u.stop)
	u.start()
	return u
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// start starts the server's processes and waits until the application responds.
func (u *upstream) start() {
	u.t.Helper()
	for _, p := range u.processes {
		u.children = append(u.children, spawn(u.t, u.replacer.Replace(p.command)))
	}
	for _, c := range u.children {
		if err := c.Await(testenv.Responds("http://"+u.addr+u.path+"?ready", http.StatusCreated)); err != nil {
			u.t.Fatal(err)
		}
	}
}

// stop stops the processes gracefully, starting with the one that accepts connections.
func (u *upstream) stop() {
	for i, c := range slices.Backward(u.children) {
		c.Stop(u.processes[i].stop, stopGrace)
	}
	u.children = nil
}

// restart signals the processes to restart gracefully.
func (u *upstream) restart() {
	for i, c := range u.children {
		_ = c.Cmd.Process.Signal(u.processes[i].restart)
	}
}

// executions returns the number of requests that the application executed, keyed by query string.
func (u *upstream) executions() map[string]int {
	u.t.Helper()
	executed, err := os.ReadFile(u.dir + "/executed")
	if err != nil {
		u.t.Fatal(err)
	}
	count := map[string]int{}
	for line := range strings.Lines(string(executed)) {
		count[strings.TrimSpace(line)]++
	}
	delete(count, "") // the proxy's probes, which have no query string
	return count
}

// startProxy starts idemproxy in front of the upstream and returns the proxy's address.
func (u *upstream) startProxy(t *testing.T, keepAlive bool) (addr string) {
	t.Helper()
	addr, admin := testenv.FreeAddr(), testenv.FreeAddr()
	cmd := testenv.Command(testenv.RequireBinary(t), "serve", "--upstream", "http://"+u.addr)
	cmd.Env = append(cmd.Env, "IDEMPROXY_SERVER_LISTEN="+addr, "IDEMPROXY_ADMIN_LISTEN="+admin, "IDEMPROXY_STORE_TYPE=memory",
		fmt.Sprint("IDEMPROXY_UPSTREAM_KEEP_ALIVE=", keepAlive))
	p := testenv.StartProcess(t, cmd, testenv.Responds("http://"+admin+"/readyz", http.StatusOK))
	t.Cleanup(func() {
		if p.Stop(syscall.SIGTERM, stopGrace); !cmd.ProcessState.Success() {
			t.Errorf("the proxy exited with %v", cmd.ProcessState)
		}
	})
	return addr
}
