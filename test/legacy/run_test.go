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

// patience bounds every wait: long, so that a busy machine fails no test.
const patience = time.Minute

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%v later: not %s", patience, what)
		}
	}
}

// A child is a running process, which leads a group of its own.
type child struct {
	*exec.Cmd
	log   bytes.Buffer // complete when it has ended
	ended chan struct{}
}

func start(t *testing.T, command string, environment ...string) *child {
	t.Helper()
	c := &child{Cmd: exec.Command("sh", "-c", "exec "+command), ended: make(chan struct{})}
	c.Stdout, c.Stderr, c.WaitDelay = &c.log, &c.log, time.Second
	c.Env = append(os.Environ(), environment...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = c.Wait()
		close(c.ended)
	}()
	return c
}

// stop ends the process, and what it has started.
func (c *child) stop(signal syscall.Signal) {
	_ = c.Process.Signal(signal)
	select {
	case <-c.ended:
	case <-time.After(10 * time.Second): // as Docker does
	}
	_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
	<-c.ended
}

// A service is a running server.
type service struct {
	server
	t        *testing.T
	dir      string
	addr     string
	children []*child
	replacer *strings.Replacer
}

func (s server) run(t *testing.T) *service {
	t.Helper()
	testenv.RequireProgram(t, s.needs)
	dir := t.TempDir()
	root, err := filepath.Abs("../../.cache/services/root") // see scripts/services.sh
	if err != nil {
		t.Fatal(err)
	}
	if !exists(root + "/usr/lib/apache2/modules") {
		root = ""
	}
	port := strconv.Itoa(testenv.FreePort())
	v := &service{server: s, t: t, dir: dir, addr: "127.0.0.1:" + port}
	v.replacer = strings.NewReplacer("{dir}", dir, "{port}", port, "{root}", root)
	s.files["executed"] = ""
	for name, content := range s.files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(v.replacer.Replace(content)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	// Some servers give up root.
	for name, mode := range map[string]os.FileMode{filepath.Dir(dir): 0o755, dir: 0o777, dir + "/executed": 0o666} {
		if err := os.Chmod(name, mode); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(v.stop)
	v.start()
	return v
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// start starts the processes, and waits until the application responds.
func (s *service) start() {
	s.t.Helper()
	for _, p := range s.processes {
		s.children = append(s.children, start(s.t, s.replacer.Replace(p.command), "PATH="+os.Getenv("PATH")+":/usr/sbin"))
	}
	eventually(s.t, "ready: "+s.name, func() bool {
		for _, c := range s.children {
			select {
			case <-c.ended:
				s.t.Fatalf("%s has ended: %v\n%s", s.name, c.ProcessState, &c.log)
			default:
			}
		}
		res, err := http.Get("http://" + s.addr + s.path + "?ready")
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == 201
	})
}

// stop stops the processes gracefully, the one that listens first.
func (s *service) stop() {
	for i, c := range slices.Backward(s.children) {
		c.stop(s.processes[i].stop)
	}
	s.children = nil
}

// restart makes the processes restart gracefully.
func (s *service) restart() {
	for i, c := range s.children {
		_ = c.Process.Signal(s.processes[i].restart)
	}
}

// executions counts what the application executed, by its query.
func (s *service) executions() map[string]int {
	s.t.Helper()
	executed, err := os.ReadFile(s.dir + "/executed")
	if err != nil {
		s.t.Fatal(err)
	}
	count := map[string]int{}
	for line := range strings.Lines(string(executed)) {
		count[strings.TrimSpace(line)]++
	}
	return count
}

// proxy starts the program in front of a service, and returns its address.
func (s *service) proxy(t *testing.T, keepAlive bool) (addr string) {
	t.Helper()
	addr, admin := testenv.FreeAddr(), testenv.FreeAddr()
	p := start(t, program+" serve --upstream http://"+s.addr, "GORACE=atexit_sleep_ms=0",
		"IDEMPROXY_SERVER_LISTEN="+addr, "IDEMPROXY_ADMIN_LISTEN="+admin, fmt.Sprint("IDEMPROXY_UPSTREAM_KEEP_ALIVE=", keepAlive))
	t.Cleanup(func() {
		p.stop(syscall.SIGTERM)
		if code := p.ProcessState.ExitCode(); code != 0 || t.Failed() || bytes.Contains(p.log.Bytes(), []byte("DATA RACE")) {
			log := p.log.String()
			t.Errorf("the proxy ended with %v\n%s", p.ProcessState, log[max(0, len(log)-4000):])
		}
	})
	eventually(t, "ready: the proxy", func() bool {
		res, err := http.Get("http://" + admin + "/readyz")
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == 200
	})
	return addr
}
