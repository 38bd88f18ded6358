package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// serviceMain is a service in a process of its own. It responds with 503 while it starts, and then writes
// the body of each request that it executes to standard output.
func serviceMain(addr string) {
	time.AfterFunc(2*patience, func() { os.Exit(1) }) // in case that nobody is left to end it
	started := time.Now()
	panic(http.ListenAndServe(addr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if time.Since(started) < 300*time.Millisecond {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		if body, err := io.ReadAll(r.Body); err == nil && r.Method == http.MethodPost {
			fmt.Printf("%s\n", body)
		}
		time.Sleep(20 * time.Millisecond)
		w.WriteHeader(http.StatusCreated)
	})))
}

// onLinux skips a test elsewhere: the program finds its proxy by a socket of Linux.
func onLinux(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("no abstract sockets")
	}
	t.Parallel()
}

// killed ends a process that has written its ID into a file.
func killed(t *testing.T, file string) {
	t.Helper()
	text, _ := os.ReadFile(file)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	_ = syscall.Kill(pid, syscall.SIGKILL)
}

// The service is killed and started again under load: no request fails, and each is executed once.
func TestPauseWhileTheServiceRestarts(t *testing.T) {
	onLinux(t)
	service, pid, log := local(freePort()), filepath.Join(t.TempDir(), "pid"), filepath.Join(t.TempDir(), "log")
	begin := fmt.Sprintf("E2E_SERVICE=%s %s </dev/null >>%s 2>&1 & echo $! >%s", service, os.Args[0], log, pid)
	if err := exec.Command("sh", "-c", begin).Run(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { killed(t, pid) })
	eventually(t, "serving", func() bool {
		res, err := exchange(service, request{method: "GET", target: "/"})
		return err == nil && res.status == 201
	})
	p := start(t, setup{store: memory(), upstream: "http://" + service, routes: payments})

	var sent [12][]string
	var clients sync.WaitGroup
	var stop atomic.Bool
	for i := range sent {
		target := []string{"/pay", "/free"}[i%2]
		clients.Go(func() {
			for !stop.Load() {
				req := request{target: target, key: newKey(), body: unique("body")}
				sent[i] = append(sent[i], req.body)
				if res, err := exchange(p.addr, req); err != nil || res.status != 201 {
					t.Errorf("%s: %v, %v", target, res, err)
				}
			}
		})
	}
	executed := func() []string {
		text, _ := os.ReadFile(log)
		return strings.Fields(string(text))
	}
	more := func() {
		before := len(executed())
		eventually(t, "under load", func() bool { return t.Failed() || len(executed()) > before+100 })
	}
	for _, flags := range []string{"--for=5m", "--ready=/health"} {
		more()
		if exit, out, errs := once(t, "pause", "--listen", p.addr, flags, "--", "sh", "-c", "kill -9 $(cat "+pid+"); sleep 0.2; "+begin); exit != 0 {
			t.Errorf("exit %d: %s%s", exit, out, errs)
		}
	}
	more()
	stop.Store(true)
	clients.Wait()
	want, got := slices.Sorted(slices.Values(slices.Concat(sent[:]...))), slices.Sorted(slices.Values(executed()))
	if !slices.Equal(want, got) {
		t.Errorf("%d requests were sent, %d executed", len(want), len(got))
	}
}

// A pause ends with the command that asked for it. Meanwhile records are replayed, and new requests wait.
// What has no end doesn't keep it from beginning.
func TestPauseEndsWithItsCommand(t *testing.T) {
	onLinux(t)
	up := newWireUpstream(t, created201)
	p := startControlled(t, setup{store: memory(), upstream: up.url, routes: payments})
	old := request{key: newKey(), body: "x"}
	first := p.send(t, old).fresh(t, 201)
	for _, endless := range []string{
		"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n",
	} {
		g := newGate(t)
		up.does(stalled(g, endless))
		p.open(t, request{method: "GET", target: "/live", header: []string{"Connection: Upgrade", "Upgrade: echo"}})
		g.arrived(t)
	}
	up.does(created201)

	token := filepath.Join(t.TempDir(), "token")
	write(t, token, controlToken)
	for _, flags := range [][]string{{"--listen", p.addr}, {"--control", p.control, "--token-file", token}} {
		pid := filepath.Join(t.TempDir(), "pid")
		cmd := command(append([]string{"pause", "--for", "5m"}, append(flags, "sh", "-c", "echo $$ >"+pid+"; exec sleep 1000")...)...)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "paused", func() bool {
			text, _ := os.ReadFile(pid)
			return len(text) > 0
		})
		t.Cleanup(func() { killed(t, pid) })
		next, free := request{key: newKey(), body: "y"}, request{target: "/free", key: newKey()}
		waiting, unguarded := p.begin(next), p.begin(free)
		eventually(t, "waiting", func() bool { return p.metric(t, `idemproxy_in_flight{route="payments"}`) == 1 })
		p.send(t, old).replays(t, first)
		up.ran(t, next.key, 0)
		up.ran(t, free.key, 0)
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		waiting.wait(t).fresh(t, 201)
		unguarded.wait(t).fresh(t, 201)
		up.ran(t, next.key, 1)
	}
}

// The command's exit code is that of idemproxy pause. It is not run if a request doesn't end, also one
// whose client has left.
func TestPauseExitCodes(t *testing.T) {
	onLinux(t)
	up := newWireUpstream(t, created201)
	c := startControlled(t, setup{store: memory(), upstream: up.url, routes: payments})
	pause := func(args ...string) (int, string) {
		exit, _, errs := once(t, append([]string{"pause", "--listen", c.addr}, args...)...)
		return exit, errs
	}
	if exit, errs := pause("sh", "-c", "exit 7"); exit != 7 {
		t.Errorf("exit %d: %s", exit, errs)
	}
	req, ran := request{key: newKey(), body: "x"}, filepath.Join(t.TempDir(), "ran")
	g := newGate(t)
	up.does(gated(g, created201))
	leaving := c.open(t, req)
	g.arrived(t)
	leaving.Close() // not earlier: a client that leaves before its claim is not executed
	exit, errs := pause("--for", "1s", "touch", ran)
	if _, err := os.Stat(ran); exit != 1 || err == nil || !strings.Contains(errs, "1 of the running requests did not end within 500ms") {
		t.Errorf("exit %d, %v: %s", exit, err, errs)
	}
	exits := make(chan int, 1)
	go func() {
		exit, _ := pause("touch", ran)
		exits <- exit
	}()
	eventually(t, "ended before it had begun", func() bool { return c.ask(t, "POST", "/resume", "").status == 200 })
	g.open()
	exit = receive(t, "end of the pause", exits)
	if _, err := os.Stat(ran); exit != 1 || err == nil {
		t.Errorf("the command was run though the pause was over: exit %d, %v", exit, err)
	}
	c.settled(t, req)
	up.ran(t, req.key, 1)

	// The same by the control listener.
	told[anything](t, c.ask(t, "POST", "/resume", ""), 409, "pause_failed")
	told[anything](t, c.ask(t, "POST", "/pause?for=4m", ""), 200, "")
	told[anything](t, c.ask(t, "POST", "/pause", ""), 409, "pause_failed")
	next := request{key: newKey(), body: "y"}
	waiting := c.begin(next)
	eventually(t, "waiting", func() bool { return c.metric(t, `idemproxy_in_flight{route="payments"}`) == 1 })
	up.ran(t, next.key, 0)
	told[anything](t, c.ask(t, "POST", "/resume?ready=/health", ""), 200, "")
	waiting.wait(t).fresh(t, 201)
}
