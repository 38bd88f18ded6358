package operations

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

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// serviceMain is a service in a process of its own. It responds with 503 while it starts, and then writes
// the body of each request that it executes to standard output.
func serviceMain(addr string) {
	time.AfterFunc(2*harness.Timeout, func() { os.Exit(1) }) // in case that nobody is left to end it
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
	service, pid, log := testenv.FreeAddr(), filepath.Join(t.TempDir(), "pid"), filepath.Join(t.TempDir(), "log")
	begin := fmt.Sprintf("E2E_SERVICE=%s %s </dev/null >>%s 2>&1 & echo $! >%s", service, os.Args[0], log, pid)
	if err := exec.Command("sh", "-c", begin).Run(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { killed(t, pid) })
	harness.Eventually(t, "serving", func() bool {
		res, err := harness.RoundTrip(service, harness.Request{Method: "GET", Target: "/"})
		return err == nil && res.Status == 201
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + service, Routes: harness.PaymentsRoute})

	var sent [12][]string
	var clients sync.WaitGroup
	var stop atomic.Bool
	for i := range sent {
		target := []string{"/pay", "/free"}[i%2]
		clients.Go(func() {
			for !stop.Load() {
				req := harness.Request{Target: target, Key: harness.NewKey(), Body: harness.Unique("body")}
				sent[i] = append(sent[i], req.Body)
				if res, err := harness.RoundTrip(p.Addr, req); err != nil || res.Status != 201 {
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
		harness.Eventually(t, "under load", func() bool { return t.Failed() || len(executed()) > before+100 })
	}
	for _, flags := range []string{"--for=5m", "--ready=/health"} {
		more()
		if exit, out, errs := harness.Run(t, "pause", "--listen", p.Addr, flags, "--", "sh", "-c", "kill -9 $(cat "+pid+"); sleep 0.2; "+begin); exit != 0 {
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
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	old := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.Send(t, old).WantFresh(t, 201)
	for _, endless := range []string{
		"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n",
	} {
		g := harness.NewGate(t)
		up.SetHandler(harness.RawStall(g, endless))
		p.Open(t, harness.Request{Method: "GET", Target: "/live", Header: []string{"Connection: Upgrade", "Upgrade: echo"}})
		g.AwaitArrival(t)
	}
	up.SetHandler(harness.RawCreated)

	token := filepath.Join(t.TempDir(), "token")
	harness.WriteFile(t, token, harness.ControlToken)
	for _, flags := range [][]string{{"--listen", p.Addr}, {"--control", p.ControlAddr, "--token-file", token}} {
		pid := filepath.Join(t.TempDir(), "pid")
		cmd := harness.Command(append([]string{"pause", "--for", "5m"}, append(flags, "sh", "-c", "echo $$ >"+pid+"; exec sleep 1000")...)...)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		harness.Eventually(t, "paused", func() bool {
			text, _ := os.ReadFile(pid)
			return len(text) > 0
		})
		t.Cleanup(func() { killed(t, pid) })
		next, free := harness.Request{Key: harness.NewKey(), Body: "y"}, harness.Request{Target: "/free", Key: harness.NewKey()}
		waiting, unguarded := p.SendAsync(next), p.SendAsync(free)
		harness.Eventually(t, "waiting", func() bool { return p.Metric(t, `idemproxy_in_flight{route="payments"}`) == 1 })
		p.Send(t, old).WantReplayOf(t, first)
		up.WantKeyExecutions(t, next.Key, 0)
		up.WantKeyExecutions(t, free.Key, 0)
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		waiting.Wait(t).WantFresh(t, 201)
		unguarded.Wait(t).WantFresh(t, 201)
		up.WantKeyExecutions(t, next.Key, 1)
	}
}

// The command's exit code is that of idemproxy pause. It is not run if a request doesn't end, also one
// whose client has left.
func TestPauseExitCodes(t *testing.T) {
	onLinux(t)
	up := harness.NewRawUpstream(t, harness.RawCreated)
	c := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	pause := func(args ...string) (int, string) {
		exit, _, errs := harness.Run(t, append([]string{"pause", "--listen", c.Addr}, args...)...)
		return exit, errs
	}
	if exit, errs := pause("sh", "-c", "exit 7"); exit != 7 {
		t.Errorf("exit %d: %s", exit, errs)
	}
	req, ran := harness.Request{Key: harness.NewKey(), Body: "x"}, filepath.Join(t.TempDir(), "ran")
	g := harness.NewGate(t)
	up.SetHandler(harness.RawGated(g, harness.RawCreated))
	leaving := c.Open(t, req)
	g.AwaitArrival(t)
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
	harness.Eventually(t, "ended before it had begun", func() bool { return c.Call(t, "POST", "/resume", "").Status == 200 })
	g.Open()
	exit = harness.Receive(t, "end of the pause", exits)
	if _, err := os.Stat(ran); exit != 1 || err == nil {
		t.Errorf("the command was run though the pause was over: exit %d, %v", exit, err)
	}
	c.SendUntilFinal(t, req)
	up.WantKeyExecutions(t, req.Key, 1)

	// The same by the control listener.
	harness.DecodeControl[harness.Object](t, c.Call(t, "POST", "/resume", ""), 409, "pause_failed")
	harness.DecodeControl[harness.Object](t, c.Call(t, "POST", "/pause?for=4m", ""), 200, "")
	harness.DecodeControl[harness.Object](t, c.Call(t, "POST", "/pause", ""), 409, "pause_failed")
	next := harness.Request{Key: harness.NewKey(), Body: "y"}
	waiting := c.SendAsync(next)
	harness.Eventually(t, "waiting", func() bool { return c.Metric(t, `idemproxy_in_flight{route="payments"}`) == 1 })
	up.WantKeyExecutions(t, next.Key, 0)
	harness.DecodeControl[harness.Object](t, c.Call(t, "POST", "/resume?ready=/health", ""), 200, "")
	waiting.Wait(t).WantFresh(t, 201)
}
