//go:build linux

package legacy

import (
	"bytes"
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

	"idemproxy/test/testenv"
)

// timeout is the maximum duration of any wait. It is generous so that the tests pass on a busy
// machine.
const timeout = time.Minute

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v waiting for %s", timeout, what)
		}
	}
}

// A child is a running process in its own process group.
type child struct {
	*exec.Cmd
	log    bytes.Buffer // safe to read once the process has exited
	exited chan struct{}
}

func start(t *testing.T, command string, environment ...string) *child {
	t.Helper()
	c := &child{Cmd: exec.Command("sh", "-c", "exec "+command), exited: make(chan struct{})}
	c.Stdout, c.Stderr, c.WaitDelay = &c.log, &c.log, time.Second
	c.Env = append(os.Environ(), environment...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = c.Wait()
		close(c.exited)
	}()
	return c
}

// stop signals the process, waits for it to exit, and then kills its process group.
func (c *child) stop(signal syscall.Signal) {
	_ = c.Process.Signal(signal)
	select {
	case <-c.exited:
	case <-time.After(10 * time.Second): // Docker's default grace period
	}
	_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
	<-c.exited
}

// An upstream is a running application server.
type upstream struct {
	server
	t        *testing.T
	dir      string
	addr     string
	children []*child
	replacer *strings.Replacer
}

func (s server) run(t *testing.T) *upstream {
	t.Helper()
	testenv.RequireProgram(t, s.requires)
	dir := t.TempDir()
	root, err := filepath.Abs("../../.cache/services/root") // see scripts/services.sh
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
		u.children = append(u.children, start(u.t, u.replacer.Replace(p.command), "PATH="+os.Getenv("PATH")+":/usr/sbin"))
	}
	eventually(u.t, u.name+" to be ready", func() bool {
		for _, c := range u.children {
			select {
			case <-c.exited:
				u.t.Fatalf("%s exited unexpectedly: %v\n%s", u.name, c.ProcessState, &c.log)
			default:
			}
		}
		res, err := http.Get("http://" + u.addr + u.path + "?ready")
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == 201
	})
}

// stop stops the processes gracefully, starting with the one that accepts connections.
func (u *upstream) stop() {
	for i, c := range slices.Backward(u.children) {
		c.stop(u.processes[i].stop)
	}
	u.children = nil
}

// restart signals the processes to restart gracefully.
func (u *upstream) restart() {
	for i, c := range u.children {
		_ = c.Process.Signal(u.processes[i].restart)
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
	return count
}

// startProxy starts idemproxy in front of the upstream and returns the proxy's address.
func (u *upstream) startProxy(t *testing.T, keepAlive bool) (addr string) {
	t.Helper()
	addr, admin := testenv.FreeAddr(), testenv.FreeAddr()
	p := start(t, program+" serve --upstream http://"+u.addr, "GORACE=atexit_sleep_ms=0",
		"IDEMPROXY_SERVER_LISTEN="+addr, "IDEMPROXY_ADMIN_LISTEN="+admin, fmt.Sprint("IDEMPROXY_UPSTREAM_KEEP_ALIVE=", keepAlive))
	t.Cleanup(func() {
		p.stop(syscall.SIGTERM)
		if code := p.ProcessState.ExitCode(); code != 0 || t.Failed() || bytes.Contains(p.log.Bytes(), []byte("DATA RACE")) {
			log := p.log.String()
			t.Errorf("the proxy exited with %v\n%s", p.ProcessState, log[max(0, len(log)-4000):])
		}
	})
	eventually(t, "the proxy to be ready", func() bool {
		res, err := http.Get("http://" + admin + "/readyz")
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == 200
	})
	return addr
}
