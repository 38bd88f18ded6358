package page

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/deploy/chromium"
	"idemproxy/test/support/testenv"
)

// suite holds the state shared by all tests.
var suite struct {
	binary  string          // path of the built idemproxy
	browser context.Context // nil on a machine without Chromium
}

func TestMain(m *testing.M) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		_ = f.Value.Set("4") // these tests mostly wait, so parallelism can exceed the CPU count
	}
	os.Exit(run(m))
}

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "idemproxy-page-")
	if err != nil {
		return fail(err)
	}
	defer os.RemoveAll(dir)
	if suite.binary, err = testenv.Binary(); err != nil {
		return fail(err)
	}
	program, err := exec.LookPath("chromium")
	switch {
	case err != nil && !testenv.InCI():
		fmt.Fprintln(os.Stderr, "page: skipping the browser tests because chromium is not on PATH")
		return m.Run()
	case err != nil:
		return fail(err)
	}
	browser, quit, err := chromium.Start(program, filepath.Join(dir, "profile"))
	if err != nil {
		return fail(fmt.Errorf("start chromium: %w", err))
	}
	defer quit()
	suite.browser = browser //nolint:fatcontext // shared parent context; each test derives its own
	return m.Run()
}

func fail(err error) int {
	fmt.Fprintln(os.Stderr, "page:", err)
	return 1
}

// An upstream is a fake service that counts executions per key. The key's prefix selects its
// behavior.
type upstream struct {
	*httptest.Server
	mu    sync.Mutex
	seen  map[string]int
	hang  chan struct{}
	close sync.Once
}

func newUpstream(t *testing.T) *upstream {
	t.Helper()
	u := &upstream{seen: map[string]int{}, hang: make(chan struct{})}
	u.Server = httptest.NewServer(http.HandlerFunc(u.serve))
	t.Cleanup(func() { u.unblock(); u.Close() })
	return u
}

func (u *upstream) serve(w http.ResponseWriter, r *http.Request) {
	key := r.Header.Get("Idempotency-Key")
	u.mu.Lock()
	u.seen[key]++
	n := u.seen[key]
	u.mu.Unlock()
	switch kind, _, _ := strings.Cut(key, "-"); {
	case kind == "hang":
		<-u.hang
	case kind == "drop" && n == 1:
		panic(http.ErrAbortHandler) // closes the connection, so the outcome is unknown
	case kind == "gateway" && n == 1:
		w.WriteHeader(http.StatusBadGateway)
		return
	case kind == "decline" && n == 1:
		w.WriteHeader(http.StatusPaymentRequired)
		return
	case kind == "inside" && n == 1:
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"jsonrpc": "2.0", "id": 1, "error": {"code": -32603, "message": "database is down"}}`)
		return
	case kind == "error", kind == "crash" && n == 1:
		w.WriteHeader(http.StatusInternalServerError)
		return
	case kind == "busy":
		w.WriteHeader(http.StatusTooManyRequests)
		return
	}
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, `{"execution": %d}`, n)
}

// unblock lets all hanging requests finish.
func (u *upstream) unblock() { u.close.Do(func() { close(u.hang) }) }

func (u *upstream) executed(key string) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.seen[key]
}

const (
	token   = "0123456789abcdef-token-of-the-page"
	hostile = `<img src=x onerror=alert(1)>"'&lt;]`
	routes  = `
  - {name: payments, path: /api/payments, identity_header: X-Account, release_statuses: [429], ttl: 24h, lease: 10m, tenant_header: X-Tenant, require_tenant: false}
  - {name: orders, methods: [POST, PUT], path: "/api/orders/{id}", missing_header: pass-through, mode: enforce}
  - {name: '` + "<img src=x onerror=alert(1)>\"''&lt;]" + `', path: '/api/&lt;b&gt;/{rest...}', mode: observe}`
)

// A proxy is a running idemproxy process.
type proxy struct {
	url, admin, control, tokenFile, config string
	*testenv.Process
}

type setup struct {
	upstream, routes, store string
	readOnly                bool // run without a control token
	needsStore              bool // sets admin.ready_requires_store
}

func start(t *testing.T, s setup) *proxy {
	t.Helper()
	dir := t.TempDir()
	p := &proxy{tokenFile: filepath.Join(dir, "token")}
	listen, admin, control := testenv.FreeAddr(), testenv.FreeAddr(), testenv.FreeAddr()
	p.url, p.admin, p.control, p.config = "http://"+listen, "http://"+admin, "http://"+control, filepath.Join(dir, "idemproxy.yaml")
	p.setToken(t, token)
	file := ""
	if !s.readOnly {
		file = fmt.Sprintf(", token_file: %q", p.tokenFile)
	}
	if s.store == "" {
		s.store = "{type: memory}"
	}
	text := fmt.Sprintf("server: {listen: %q}\nadmin: {listen: %q, ready_requires_store: %t}\ncontrol: {listen: %q%s}\nupstream: {url: %q}\nstore: %s\nroutes: %s\n",
		listen, admin, s.needsStore, control, file, s.upstream, s.store, s.routes)
	if err := os.WriteFile(p.config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	p.launch(t)
	return p
}

// launch starts the proxy's process, and waits until it is ready.
func (p *proxy) launch(t *testing.T) {
	t.Helper()
	cmd := testenv.Command(suite.binary, "serve", "--config", filepath.Base(p.config))
	cmd.Dir = filepath.Dir(p.config)
	cmd.Env = append(cmd.Env, "HOSTNAME=instance-1")
	p.Process = testenv.StartProcess(t, cmd, testenv.Responds(p.admin+"/readyz", http.StatusOK))
}

// redisStore starts a Redis, and returns the settings of a store in it.
func redisStore(t *testing.T) string {
	t.Helper()
	return `{type: redis, key_prefix: "idem:", redis: {url: "` + testenv.StartRedis(t).URL() + `/0"}}`
}

func (p *proxy) setToken(t *testing.T, token string) {
	t.Helper()
	// Write to a temporary file and rename it so that the proxy never reads a partial token.
	if err := os.WriteFile(p.tokenFile+"~", []byte(token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(p.tokenFile+"~", p.tokenFile); err != nil {
		t.Fatal(err)
	}
}

// send sends a request to the proxy. It returns the status code and reports whether the response
// was a replay.
func (p *proxy) send(t *testing.T, path, key, body string) (status int, replayed bool) {
	t.Helper()
	r, err := http.NewRequest(http.MethodPost, p.url+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("X-Account", "acme-corporation")
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res.StatusCode, res.Header.Get("X-Idempotent-Replay") == "true"
}

// mustSend is like send, but fails the test unless the status is want.
func (p *proxy) mustSend(t *testing.T, want int, path, key, body string) {
	t.Helper()
	if got, _ := p.send(t, path, key, body); got != want {
		t.Fatalf("POST %s with %q: got status %d, want %d", path, key, got, want)
	}
}

// sendHanging sends a request that blocks in the upstream. It returns once the upstream has
// received the request.
func (p *proxy) sendHanging(t *testing.T, u *upstream, path, key string) {
	t.Helper()
	var all sync.WaitGroup
	all.Go(func() { p.send(t, path, key, "{}") })
	t.Cleanup(func() { u.unblock(); all.Wait() })
	testenv.Eventually(t, key+" is executed", func() bool { return u.executed(key) == 1 })
}

// callAPI makes an authenticated control API request and returns the status.
func (p *proxy) callAPI(t *testing.T, method, path string) int {
	t.Helper()
	r, err := http.NewRequest(method, p.control+path, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res.StatusCode
}
