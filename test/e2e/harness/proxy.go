package harness

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// Proxy is an idemproxy process.
type Proxy struct {
	*testenv.Process // the most recent run

	T               *testing.T
	Binary          string
	ConfigFile      string
	Addr, AdminAddr string
	Stderr          io.Writer // if set, receives standard error instead of Log
	ExitExpected    bool      // the test has already handled the process's exit
	Env             []string
	Socket          *os.File // if set, is passed as by systemd's socket activation

	mu      sync.Mutex
	Secrets []string // values that must not appear in logs or metrics
}

// NewProxy allocates addresses and a configuration file path for a proxy, without starting it.
func NewProxy(t *testing.T) *Proxy {
	return &Proxy{
		T: t, Binary: Suite.Binary, ConfigFile: filepath.Join(t.TempDir(), "idemproxy.yaml"),
		Addr: testenv.FreeAddr(), AdminAddr: testenv.FreeAddr(), Secrets: []string{APIKey},
	}
}

// Launch starts the process with args and waits until it is ready. The process must shut down
// cleanly when the test ends.
func (p *Proxy) Launch(args ...string) *Proxy {
	p.T.Helper()
	p.Spawn(args...)
	p.T.Cleanup(p.Cleanup)
	p.AwaitReady()
	return p
}

// Start writes the configuration file and launches a proxy that uses it. See [Proxy.Launch].
func Start(t *testing.T, s Config) *Proxy {
	t.Helper()
	p := NewProxy(t)
	p.Binary, p.Env = cmp.Or(s.Binary, p.Binary), s.Env
	yaml := s.YAML(p.Addr, p.AdminAddr)
	p.AddSecrets(passwords(yaml)...)
	WriteFile(t, p.ConfigFile, yaml)
	if !s.SkipReadyWait {
		return p.Launch("serve", "--config", p.ConfigFile)
	}
	p.Spawn("serve", "--config", p.ConfigFile)
	t.Cleanup(p.Cleanup)
	p.awaitProbe("/healthz")
	return p
}

// StartWithUpstream starts an Upstream and a proxy in front of it.
func StartWithUpstream(t *testing.T, s Store, response Handler, routes string) (*Upstream, *Proxy) {
	t.Helper()
	up := NewUpstream(t, response)
	return up, Start(t, Config{Store: s, UpstreamURL: up.URL, Routes: routes})
}

// StartWithRawUpstream starts a RawUpstream and a proxy in front of it.
func StartWithRawUpstream(t *testing.T, s Store, do RawHandler, routes string) (*RawUpstream, *Proxy) {
	t.Helper()
	up := NewRawUpstream(t, do)
	return up, Start(t, Config{Store: s, UpstreamURL: up.URL, Routes: routes})
}

// Spawn starts the process with args. Unlike Launch, it doesn't wait for readiness or register a
// cleanup.
func (p *Proxy) Spawn(args ...string) {
	p.T.Helper()
	cmd := testenv.ActivatedCommand(p.Socket, p.Binary, args...)
	cmd.Env, cmd.Stderr = append(cmd.Env, p.Env...), p.Stderr
	process, err := testenv.Spawn(cmd)
	if err != nil {
		p.T.Fatal(err)
	}
	p.Process, p.ExitExpected = process, false
}

// Restart stops the process gracefully and relaunches it.
func (p *Proxy) Restart() {
	p.T.Helper()
	p.Stop()
	p.Relaunch()
}

// Relaunch starts the proxy again after it has exited and waits until it is ready.
func (p *Proxy) Relaunch() {
	p.T.Helper()
	p.Spawn("serve", "--config", p.ConfigFile)
	p.AwaitReady()
}

// AwaitReady waits until /readyz returns 200 and fails the test if the process exits first.
func (p *Proxy) AwaitReady() {
	p.T.Helper()
	p.awaitProbe("/readyz")
}

func (p *Proxy) awaitProbe(path string) {
	p.T.Helper()
	if err := p.Await(testenv.Responds("http://"+p.AdminAddr+path, http.StatusOK)); err != nil {
		p.T.Fatal(err)
	}
}

// Probe returns the status of a GET request to the admin listener, or 0 if the request fails.
func (p *Proxy) Probe(path string) int {
	res, err := RoundTrip(p.AdminAddr, Request{Method: "GET", Target: path})
	if err != nil {
		return 0
	}
	return res.Status
}

// Stop sends SIGTERM and checks that the process exits cleanly.
func (p *Proxy) Stop() {
	p.T.Helper()
	p.Terminate()
	p.AwaitExit()
}

// Terminate sends SIGTERM without waiting for the process to exit.
func (p *Proxy) Terminate() { _ = p.Cmd.Process.Signal(syscall.SIGTERM) }

// AwaitExit waits for the process to exit. It checks that the exit code is 0 and that the log
// contains no crash reports or secrets.
func (p *Proxy) AwaitExit() {
	p.T.Helper()
	Receive(p.T, "the proxy to exit", p.Exited)
	p.ExitExpected = true
	if code := p.Cmd.ProcessState.ExitCode(); code != 0 {
		p.T.Errorf("the proxy exited with %v, want exit 0\n%s", p.Cmd.ProcessState, p.Log)
	}
	p.checkLog()
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Proxy) Kill() {
	p.Process.Kill()
	p.ExitExpected = true
	p.checkLog()
}

// Suspend sends SIGSTOP and returns a function that resumes the process.
func (p *Proxy) Suspend() func() {
	_ = p.Cmd.Process.Signal(syscall.SIGSTOP)
	resume := func() { _ = p.Cmd.Process.Signal(syscall.SIGCONT) }
	p.T.Cleanup(resume)
	return resume
}

// Cleanup stops the process if it is still running and prints its log if the test has failed.
func (p *Proxy) Cleanup() {
	switch {
	case p.ExitExpected:
	case p.T.Failed():
		p.Kill()
	case p.Running():
		p.Stop()
	default:
		p.T.Errorf("the proxy exited unexpectedly: %v\n%s", p.Cmd.ProcessState, p.Log)
	}
	if p.T.Failed() {
		p.T.Logf("log of the proxy on %s:\n%s", p.Addr, p.Tail())
	}
}

// AddSecrets registers values that must not appear in the proxy's log or metrics.
func (p *Proxy) AddSecrets(s ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Secrets = append(p.Secrets, s...)
}

// guaranteeLine matches a route's report, which quotes the configuration. A client may send the
// same words.
var guaranteeLine = regexp.MustCompile(`"msg":"guarantee".*`)

// checkLog verifies that the log of an exited process is valid JSON and contains no crash reports
// or secrets.
func (p *Proxy) checkLog() {
	p.T.Helper()
	text := p.Log.String()
	// Each string includes a space so that it cannot match part of a random key hash.
	for _, word := range []string{"DATA RACE", "panic: ", " panic", "goroutine "} {
		if at := strings.Index(text, word); at >= 0 {
			p.T.Errorf("the proxy's log contains %q:\n%s", word, text[at:min(len(text), at+4000)])
		}
	}
	for line := range strings.Lines(text) {
		if !json.Valid([]byte(line)) {
			p.T.Errorf("a line of the proxy's log is not JSON: %s", line)
			break
		}
	}
	text = guaranteeLine.ReplaceAllString(text, "")
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.Secrets {
		if strings.Contains(text, s) {
			p.T.Errorf("the proxy's log contains %q, which a client sent", s)
		}
	}
}

// StartReleaseBuild is like [Start], but runs [ReleaseBinary] so that memory use can be measured.
// It skips the test on systems other than Linux.
func StartReleaseBuild(t *testing.T, s Config) *Proxy {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("memory is read from /proc")
	}
	var err error
	if s.Binary, err = ReleaseBinary(); err != nil {
		t.Fatal(err)
	}
	return Start(t, s)
}

func (p *Proxy) copySecrets() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]string(nil), p.Secrets...)
}

// AwaitListenerClosed waits until the proxy refuses connections.
func (p *Proxy) AwaitListenerClosed(t *testing.T) {
	t.Helper()
	Eventually(t, "refusing connections", func() bool { return errors.Is(testenv.Dial(p.Addr), syscall.ECONNREFUSED) })
}

// AwaitLog waits for a log line that contains all of the given words.
func (p *Proxy) AwaitLog(t *testing.T, words ...string) {
	t.Helper()
	Eventually(t, fmt.Sprintf("logged: %q", words), func() bool {
		for line := range strings.Lines(p.Log.String()) {
			all := true
			for _, w := range words {
				all = all && strings.Contains(line, w)
			}
			if all {
				return true
			}
		}
		return false
	})
}

// AwaitStore waits until the proxy is ready and reports no problem with its store.
func (p *Proxy) AwaitStore() {
	p.T.Helper()
	p.AwaitReady()
	p.AwaitMetrics(p.T, map[string]float64{"store_unavailable": 0})
}

// AwaitStoreOutage waits until /readyz reports a problem with the store and checks that the proxy
// remains ready.
func (p *Proxy) AwaitStoreOutage() {
	p.T.Helper()
	Eventually(p.T, "reporting the store outage", func() bool {
		res, err := RoundTrip(p.AdminAddr, Request{Method: "GET", Target: "/readyz"})
		if err != nil || res.Status != 200 {
			p.T.Fatalf("/readyz during a store outage: %v\n%s", err, res)
		}
		return strings.HasPrefix(string(res.Body), "ready, but the store")
	})
}

// Reconfigure atomically replaces the configuration file.
func (p *Proxy) Reconfigure(t *testing.T, s Config) {
	t.Helper()
	WriteFile(t, p.ConfigFile+".new", s.YAML(p.Addr, p.AdminAddr))
	if err := os.Rename(p.ConfigFile+".new", p.ConfigFile); err != nil {
		t.Fatal(err)
	}
}

// Reload sends SIGHUP.
func (p *Proxy) Reload() { _ = p.Cmd.Process.Signal(syscall.SIGHUP) }

// AwaitReloads waits until the proxy has counted the given number of reloads with the given result
// label.
func (p *Proxy) AwaitReloads(t *testing.T, result string, times float64) {
	t.Helper()
	p.AwaitMetricAtLeast(t, fmt.Sprintf("config_reloads_total{result=%q}", result), times)
}

// AwaitHealthPath waits until the probe that follows the first success has passed, and the next one
// may start.
func (p *Proxy) AwaitHealthPath(t *testing.T) {
	t.Helper()
	p.AwaitLog(t, "health_path answers")
	time.Sleep(200 * time.Millisecond) // the least time between two probes that 500s start
}

// StartFile starts a proxy with a configuration file from the repository, such as
// "configs/payments.yaml", and with additional environment variables.
func StartFile(t *testing.T, name string, up *Upstream, env ...string) *Proxy {
	t.Helper()
	p := NewProxy(t)
	p.ConfigFile = "../../../" + name
	return p.LaunchShipped(up, env)
}

// LaunchShipped serves p.ConfigFile. It overrides only the addresses, and the timeouts that a test
// needs.
func (p *Proxy) LaunchShipped(up *Upstream, env []string) *Proxy {
	p.T.Helper()
	p.Env = append(env, "IDEMPROXY_UPSTREAM_URL="+up.URL, "IDEMPROXY_SERVER_LISTEN="+p.Addr, "IDEMPROXY_ADMIN_LISTEN="+p.AdminAddr,
		"IDEMPROXY_SERVER_DRAIN_DELAY=0s", "IDEMPROXY_STORE_TIMEOUT=30s")
	return p.Launch("serve", "--config", p.ConfigFile)
}
