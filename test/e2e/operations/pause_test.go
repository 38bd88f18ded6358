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
	"idemproxy/test/support/testenv"
)

// upstreamMain runs an upstream in a separate process. The upstream responds with 503 while
// starting up. Once started, it prints the body of each POST request to standard output.
func upstreamMain(addr string) {
	// in case the test dies without killing this process
	time.AfterFunc(2*harness.Timeout, func() { os.Exit(1) })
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

// parallelOnLinux marks a test as parallel on Linux and skips it on other systems. The pause
// command finds the proxy through an abstract socket, which only Linux supports.
func parallelOnLinux(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("abstract sockets require Linux")
	}
	t.Parallel()
}

// killPIDFile kills the process whose ID is in file.
func killPIDFile(t *testing.T, file string) {
	t.Helper()
	text, _ := os.ReadFile(file)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	_ = syscall.Kill(pid, syscall.SIGKILL)
}

// The upstream is killed and restarted under load during a pause. Every request must succeed and be
// executed exactly once.
func TestPauseDuringUpstreamRestart(t *testing.T) {
	parallelOnLinux(t)
	upstreamAddr, pid, log := testenv.FreeAddr(), filepath.Join(t.TempDir(), "pid"), filepath.Join(t.TempDir(), "log")
	startUpstream := fmt.Sprintf("E2E_SERVICE=%s %s </dev/null >>%s 2>&1 & echo $! >%s", upstreamAddr, os.Args[0], log, pid)
	if err := exec.Command("sh", "-c", startUpstream).Run(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { killPIDFile(t, pid) })
	harness.Eventually(t, "serving", func() bool {
		res, err := harness.RoundTrip(upstreamAddr, harness.Request{Method: "GET", Target: "/"})
		return err == nil && res.Status == 201
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + upstreamAddr, Routes: harness.PaymentsRoute})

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
					t.Errorf("%s: got %v, %v; want 201", target, res, err)
				}
			}
		})
	}
	executed := func() []string {
		text, _ := os.ReadFile(log)
		return strings.Fields(string(text))
	}
	awaitProgress := func() {
		before := len(executed())
		harness.Eventually(t, "under load", func() bool { return t.Failed() || len(executed()) > before+100 })
	}
	for _, flags := range []string{"--for=5m", "--ready=/health"} {
		awaitProgress()
		if exit, out, stderr := harness.Run(t, "pause", "--instance", p.Addr, flags, "--", "sh", "-c", "kill -9 $(cat "+pid+"); sleep 0.2; "+startUpstream); exit != 0 {
			t.Errorf("got exit code %d, want 0: %s%s", exit, out, stderr)
		}
	}
	awaitProgress()
	stop.Store(true)
	clients.Wait()
	want, got := slices.Sorted(slices.Values(slices.Concat(sent[:]...))), slices.Sorted(slices.Values(executed()))
	if !slices.Equal(want, got) {
		t.Errorf("the %d requests sent differ from the %d executed", len(want), len(got))
	}
}

// A pause ends when the "idemproxy pause" process dies. During the pause, records are replayed and
// new requests wait. Upgraded connections and SSE streams don't delay the start of a pause.
func TestPauseEndsWithItsCommand(t *testing.T) {
	parallelOnLinux(t)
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
	for _, flags := range [][]string{{"--instance", p.Addr}, {"--control", p.ControlAddr, "--token-file", token}} {
		pid := filepath.Join(t.TempDir(), "pid")
		cmd := harness.Command(append([]string{"pause", "--for", "5m"}, append(flags, "sh", "-c", "echo $$ >"+pid+"; exec sleep 1000")...)...)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		harness.Eventually(t, "paused", func() bool {
			text, _ := os.ReadFile(pid)
			return len(text) > 0
		})
		t.Cleanup(func() { killPIDFile(t, pid) })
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

// "idemproxy pause" returns the exit code of the command that it runs. It doesn't run the command
// while a request is still in flight, even if that request's client has disconnected.
func TestPauseExitCodes(t *testing.T) {
	parallelOnLinux(t)
	up := harness.NewRawUpstream(t, harness.RawCreated)
	c := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	pause := func(args ...string) (int, string) {
		exit, _, stderr := harness.Run(t, append([]string{"pause", "--instance", c.Addr}, args...)...)
		return exit, stderr
	}
	if exit, stderr := pause("sh", "-c", "exit 7"); exit != 7 {
		t.Errorf("got exit code %d, want 7: %s", exit, stderr)
	}
	req, ran := harness.Request{Key: harness.NewKey(), Body: "x"}, filepath.Join(t.TempDir(), "ran")
	g := harness.NewGate(t)
	up.SetHandler(harness.RawGated(g, harness.RawCreated))
	conn := c.Open(t, req)
	g.AwaitArrival(t)
	conn.Close() // disconnecting any earlier might keep the request from being executed
	exit, stderr := pause("--for", "1s", "touch", ran)
	if _, err := os.Stat(ran); exit != 1 || err == nil || !strings.Contains(stderr, "1 in-flight requests did not finish within 500ms") {
		t.Errorf("got exit code %d, stat error %v; want a timeout without running the command: %s", exit, err, stderr)
	}
	exits := make(chan int, 1)
	go func() {
		exit, _ := pause("touch", ran)
		exits <- exit
	}()
	harness.Eventually(t, "resumed while the pause is pending", func() bool { return c.Call(t, "POST", "/resume", "").Status == 200 })
	g.Open()
	exit = harness.Receive(t, "end of the pause", exits)
	if _, err := os.Stat(ran); exit != 1 || err == nil {
		t.Errorf("canceled pause: got exit code %d, stat error %v; want 1 without running the command", exit, err)
	}
	c.SendUntilFinal(t, req)
	up.WantKeyExecutions(t, req.Key, 1)

	// The control API can also start and end a pause.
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

// With --stdin, the pause lasts from the "paused" line until standard input is closed.
func TestPauseUntilStdinCloses(t *testing.T) {
	parallelOnLinux(t)
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	if exit, _, stderr := harness.Run(t, "pause", "--instance", p.Addr, "--stdin", "true"); exit != 2 {
		t.Errorf("--stdin with a command: got exit code %d, want 2: %s", exit, stderr)
	}
	var stdout testenv.Output
	cmd := harness.Command("pause", "--instance", p.Addr, "--for", "5m", "--stdin")
	cmd.Stdout = &stdout
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "paused", func() bool { return stdout.String() == "paused\n" })
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	waiting := p.SendAsync(req)
	p.AwaitInFlight(t, 1)
	up.WantKeyExecutions(t, req.Key, 0)
	stdin.Close()
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
	waiting.Wait(t).WantFresh(t, 201)
}
