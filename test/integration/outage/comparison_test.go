package outage

import (
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A setup is one of the ways to reach a service that a test compares.
type setup struct {
	name           string
	direct         bool   // there is no proxy
	upstream, rule string // the proxy's settings
	want           harm
}

// harm says whether any operation never succeeded, and whether any ran twice.
type harm struct{ lost, duplicated bool }

func compare(t *testing.T, setups []setup, test func(*testing.T, setup)) {
	t.Helper()
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) { test(t, s) })
	}
}

// customers send each request on a new connection, as separate clients do. They retry only when the
// fault is over.
type customers struct {
	setup
	addr, method string
	proxy        *harness.Proxy
	running      sync.WaitGroup
	started      int
	failures     atomic.Int64 // of first attempts

	mu          sync.Mutex
	all, failed []harness.Request
}

// connect returns the customers of the service at addr, and starts their proxy if they have one.
func (s setup) connect(t *testing.T, addr string) *customers {
	t.Helper()
	c := &customers{setup: s, addr: addr}
	if !s.direct {
		c.proxy = harness.Start(t, harness.Config{
			Store: harness.MemoryStore(), UpstreamURL: "http://" + addr, Upstream: "preserve_host: true, " + s.upstream,
			Routes: "\n  - {name: pay, path: /pay, " + s.rule + "}\n  - {name: transfers, path: /transfers, version: transfers, " + s.rule + "}",
		})
		c.addr = c.proxy.Addr
	}
	return c
}

// send makes the first attempt of a new operation.
func (c *customers) send(target string) {
	req := harness.FormRequest(target, "item="+harness.Unique("item"))
	req.Method, req.Host, req.Key = c.method, "www.shop.example", harness.NewKey()
	res, err := harness.RoundTrip(c.addr, req)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all = append(c.all, req)
	if err != nil || res.Status != http.StatusCreated {
		c.failed = append(c.failed, req)
		c.failures.Add(1)
	}
}

// start calls send n times in the background.
func (c *customers) start(n int, target string) {
	c.started += n
	for range n {
		c.running.Go(func() { c.send(target) })
	}
}

// retry repeats req until it succeeds, or until the response shows that it never will.
func (c *customers) retry(t *testing.T, req harness.Request) (succeeded bool) {
	t.Helper()
	harness.Eventually(t, "a final response", func() bool {
		res, err := harness.RoundTrip(c.addr, req)
		if err != nil {
			return false
		}
		succeeded = res.Status == http.StatusCreated
		return succeeded || res.Get("X-Idempotent-Replay") != "" || harness.ParseProblem(res).Code == "outcome_unknown"
	})
	return succeeded
}

// finish retries the failed operations, and checks the harm.
func (c *customers) finish(t *testing.T, executions func(body string) int) {
	t.Helper()
	c.running.Wait()
	lost, duplicated := map[string]bool{}, 0
	for _, req := range c.failed {
		if !c.retry(t, req) {
			lost[req.Key] = true
		}
	}
	for _, req := range c.all {
		switch n := executions(req.Body); {
		case n > 1:
			duplicated++
		case n == 0 && !lost[req.Key]:
			t.Errorf("%s succeeded without an execution", req.Body)
		}
	}
	t.Logf("%d operations: %d retried, %d lost, %d duplicated", len(c.all), len(c.failed), len(lost), duplicated)
	if got := (harm{len(lost) > 0, duplicated > 0}); got != c.want {
		t.Errorf("got %+v, want %+v", got, c.want)
	}
}

// A pythonServer logs to a file, so that an execution is visible before its response.
type pythonServer struct {
	*testenv.Process
	addr string
}

// startPython runs a module in testdata, after replacing PORT in its arguments.
func startPython(t *testing.T, arguments string, env ...string) pythonServer {
	t.Helper()
	const check = "import importlib.util as u; assert all(map(u.find_spec, 'fastapi flask gunicorn psycopg2 uvicorn'.split()))"
	if out, err := python("-c", check).CombinedOutput(); err != nil {
		testenv.Unavailable(t, "Python packages are missing; run make test SUITE=integration: %v\n%s", err, out)
	}
	addr := testenv.FreeAddr()
	_, port, _ := strings.Cut(addr, ":")
	cmd := python(strings.Fields("-m " + strings.ReplaceAll(arguments, "PORT", port))...)
	cmd.Dir, cmd.Env = "testdata", append(cmd.Env, env...)
	p, err := testenv.SpawnToFile(cmd, testenv.LogFile(t.TempDir()+"/log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Stop(syscall.SIGTERM, testenv.Timeout) })
	if err := p.Await(testenv.Listens(addr)); err != nil {
		t.Fatal(err)
	}
	return pythonServer{p, addr}
}

func (s pythonServer) logged(text string) int { return strings.Count(s.Log.String(), text) }

func (s pythonServer) executions(body string) int { return s.logged("executed " + body) }

// excerpt returns the part of a file in the repository from the first occurrence of start up to the
// next end.
func excerpt(t *testing.T, file, start, end string) string {
	t.Helper()
	text, err := os.ReadFile("../../../" + file)
	_, rest, found := strings.Cut(string(text), start)
	if !found {
		t.Fatalf("%s does not contain %q (read error: %v)", file, start, err)
	}
	rest, _, _ = strings.Cut(rest, end)
	return start + rest
}
