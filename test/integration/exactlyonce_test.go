package integration

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

const operationHeader = "Idempotency-Operation"

// TestExactlyOnceGuide runs each service in docs/guides/exactly-once.md with the guide's schema and
// route. Only the port is changed.
func TestExactlyOnceGuide(t *testing.T) {
	t.Parallel()
	for language, command := range map[string]func(*testing.T, string) *exec.Cmd{"go": goService, "python": pythonService, "javascript": nodeService} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			addr := testenv.FreeAddr()
			source := strings.Replace(guideBlock(t, language), "3000", strconv.Itoa(testenv.Port(addr)), 1)
			b := startBank(t, command(t, source), addr)
			t.Run("lost response", b.testLostResponse)
			t.Run("concurrent attempts", b.testConcurrentAttempts)
			t.Run("decline", b.testDecline)
			t.Run("failed commit", b.testFailedCommit)
			t.Run("another caller or digest", b.testMismatch)
			t.Run("invalid request", b.testInvalidRequest)
			t.Run("no operation ID", b.testWithoutID)
			t.Run("lost store", b.testLostStore)
		})
	}
}

// guideBlock returns the guide's first code block in the given language.
func guideBlock(t *testing.T, language string) string {
	t.Helper()
	guide, err := os.ReadFile("../../docs/guides/exactly-once.md")
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile("(?s)```" + language + "[^\n]*\n(.*?)```").FindSubmatch(guide)
	if m == nil {
		t.Fatalf("docs/guides/exactly-once.md has no %s block", language)
	}
	return string(m[1])
}

func goService(t *testing.T, source string) *exec.Cmd {
	program := filepath.Join(t.TempDir(), "service")
	harness.WriteFile(t, program+".go", source)
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, program+".go").CombinedOutput(); err != nil {
		t.Fatalf("build the service: %v\n%s", err, out)
	}
	return exec.Command(program)
}

// pythonService uses Debian's interpreter, because another python3 on PATH would not find Debian's
// packages. PYTHONPATH names the packages that scripts/services.sh has unpacked instead of installed.
func pythonService(t *testing.T, source string) *exec.Cmd {
	python := func(script string) *exec.Cmd {
		cmd := exec.Command("/usr/bin/python3", "-c", script)
		cmd.Env = append(os.Environ(), "PYTHONPATH=../../.cache/services/root/usr/lib/python3/dist-packages")
		return cmd
	}
	if out, err := python("import psycopg").CombinedOutput(); err != nil {
		testenv.Unavailable(t, "python3-psycopg is not installed: %v\n%s", err, out)
	}
	return python(source)
}

func nodeService(t *testing.T, source string) *exec.Cmd {
	cmd := exec.Command(testenv.RequireProgram(t, "node"), "--input-type=module", "--eval", source)
	cmd.Dir = applicationDir
	if _, err := os.Stat(applicationDir + "/node_modules/pg"); err != nil {
		testenv.Unavailable(t, "pg is not installed; the integration suite installs it from npm: %v", err)
	}
	return cmd
}

// A bank is one of the guide's services, with its database and a link that can lose responses.
type bank struct {
	db      *testenv.PostgresServer
	addr    string // of the service
	linkURL string

	loseNext atomic.Bool
	attempts atomic.Int32           // requests that have crossed the link, apart from probes
	lastID   atomic.Pointer[string] // operation ID of the latest one
}

func startBank(t *testing.T, service *exec.Cmd, addr string) *bank {
	b := &bank{db: testenv.StartPostgres(t), addr: addr}
	b.db.Exec(guideBlock(t, "sql"))
	service.Env, service.Stderr = append(service.Environ(), "DATABASE_URL="+b.db.URL()), t.Output()
	testenv.StartProcess(t, service, testenv.Listens(addr))

	link := httptest.NewServer(&httputil.ReverseProxy{
		Transport: &http.Transport{DisableKeepAlives: true},
		Rewrite: func(pr *httputil.ProxyRequest) {
			pr.SetURL(&url.URL{Scheme: "http", Host: addr})
			if pr.In.UserAgent() == harness.ProbeAgent {
				return
			}
			id := pr.In.Header.Get(operationHeader)
			b.lastID.Store(&id)
			b.attempts.Add(1)
		},
		ModifyResponse: func(res *http.Response) error {
			if res.Request.UserAgent() != harness.ProbeAgent && b.loseNext.Swap(false) {
				return os.ErrDeadlineExceeded
			}
			return nil
		},
		// Unlike a 502 or a broken connection, a 504 leaves the retry to the client.
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusGatewayTimeout) },
	})
	t.Cleanup(link.Close)
	b.linkURL = link.URL
	return b
}

// startProxy starts a proxy with an empty store, and sends the payment that gives it evidence.
func (b *bank) startProxy(t *testing.T) *harness.Proxy {
	_, routes, _ := strings.Cut(guideBlock(t, "yaml"), "\nroutes:\n")
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: b.linkURL, Routes: routes})
	p.Send(t, debit(b.openAccount(), 1)).WantFresh(t, 201)
	b.attempts.Store(0)
	return p
}

// openAccount returns the name of a new account with a balance of 1000.
func (b *bank) openAccount() string {
	name := harness.Unique("account")
	b.db.Exec("INSERT INTO accounts VALUES ($1, 1000)", name)
	return name
}

func debit(account string, amount int, header ...string) harness.Request {
	return harness.Request{
		Target: "/payments", Key: harness.NewKey(), Header: append(header, "X-Account: "+account), Body: fmt.Sprintf(`{"amount": %d}`, amount),
	}
}

// sendDirectly bypasses the proxy, which hides the operation ID from clients.
func (b *bank) sendDirectly(t *testing.T, req harness.Request) *harness.Response {
	t.Helper()
	res, err := harness.RoundTrip(b.addr, req)
	if err != nil {
		t.Fatal(err)
	}
	return res
}

func (b *bank) loseResponse(t *testing.T, p *harness.Proxy, req harness.Request) {
	t.Helper()
	b.loseNext.Store(true)
	p.Send(t, req).WantFresh(t, 504)
}

func (b *bank) wantBalance(t *testing.T, account string, want int64) {
	t.Helper()
	if got := b.db.Query("SELECT balance FROM accounts WHERE name = $1", account); got != want {
		t.Errorf("got balance %d, want %d", got, want)
	}
}

func (b *bank) wantAttempts(t *testing.T, want int32) {
	t.Helper()
	if got := b.attempts.Load(); got != want {
		t.Errorf("the proxy forwarded %d attempts, want %d", got, want)
	}
}

func wantResult(t *testing.T, res *harness.Response, status int, body string) {
	t.Helper()
	if got := strings.ReplaceAll(string(res.WantFresh(t, status).Body), " ", ""); got != body {
		t.Errorf("got body %s, want %s", got, body)
	}
}

func wantUncommitted(t *testing.T, res *harness.Response, status int) {
	t.Helper()
	if id := res.WantFresh(t, status).Get(operationHeader); id != "" {
		t.Errorf("got %s: %s with status %d, want no such header", operationHeader, id, status)
	}
}

func (b *bank) testLostResponse(t *testing.T) {
	p, account := b.startProxy(t), b.openAccount()
	req := debit(account, 100)
	b.loseResponse(t, p, req)
	b.wantBalance(t, account, 900)
	wantResult(t, p.SendAndReplay(t, req, 201), 201, `{"balance":900}`)
	b.wantAttempts(t, 2)
	b.wantBalance(t, account, 900)
}

// Two proxies with separate stores both forward the request. A lock on the account keeps one attempt
// in its transaction until the other is waiting for the ID.
func (b *bank) testConcurrentAttempts(t *testing.T) {
	proxies, account := []*harness.Proxy{b.startProxy(t), b.startProxy(t)}, b.openAccount()
	req := debit(account, 100)
	var pending []harness.Pending
	err := testenv.WithConn(b.db.URL(), func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "BEGIN; SELECT FROM accounts FOR UPDATE"); err != nil {
			return err
		}
		for _, p := range proxies {
			pending = append(pending, p.SendAsync(req))
		}
		harness.Eventually(t, "both attempts are waiting", func() bool {
			return b.db.Query("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'") == 2
		})
		return nil // closing the connection releases the lock
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, attempt := range pending {
		wantResult(t, attempt.Wait(t), 201, `{"balance":900}`)
	}
	b.wantBalance(t, account, 900)
}

func (b *bank) testDecline(t *testing.T) {
	p, account := b.startProxy(t), b.openAccount()
	req := debit(account, 2000)
	b.loseResponse(t, p, req)
	b.db.Exec("UPDATE accounts SET balance = 5000 WHERE name = $1", account) // a second execution would now succeed
	wantResult(t, p.SendAndReplay(t, req, 402), 402, `{"error":"declined"}`)
	b.wantAttempts(t, 2)
	b.wantBalance(t, account, 5000)
}

// A deferred constraint makes the commit itself fail, after the service has computed its result.
func (b *bank) testFailedCommit(t *testing.T) {
	p, account := b.startProxy(t), b.openAccount()
	b.db.Exec(`CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''injected failure''; END';
		CREATE CONSTRAINT TRIGGER fail AFTER UPDATE ON accounts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fail()`)
	req := debit(account, 100)
	p.Send(t, req).WantFresh(t, 500)
	wantUncommitted(t, b.sendDirectly(t, debit(account, 100, operationHeader+": "+*b.lastID.Load())), 500)
	b.db.Exec("DROP FUNCTION fail CASCADE")
	b.wantBalance(t, account, 1000)
	wantResult(t, p.SendAndReplay(t, req, 201), 201, `{"balance":900}`)
	b.wantBalance(t, account, 900)
}

func (b *bank) testMismatch(t *testing.T) {
	p, account, other := b.startProxy(t), b.openAccount(), b.openAccount()
	p.Send(t, debit(account, 100)).WantFresh(t, 201)
	id := *b.lastID.Load()
	header := operationHeader + ": " + id
	wantUncommitted(t, b.sendDirectly(t, debit(other, 100, header)), 422)
	wantUncommitted(t, b.sendDirectly(t, debit(account, 200, header)), 422)
	if got := b.sendDirectly(t, debit(account, 100, header)).WantFresh(t, 201).Get(operationHeader); got != id {
		t.Errorf("the same request got operation ID %q, want %q", got, id)
	}
	b.wantBalance(t, account, 900)
	b.wantBalance(t, other, 1000)
}

// The service commits nothing for an invalid request, so the proxy releases the key.
func (b *bank) testInvalidRequest(t *testing.T) {
	p, account := b.startProxy(t), b.openAccount()
	req := debit(account, 100)
	for _, body := range []string{"{", "null", `{"amount": -5}`, `{"amount": "5"}`, `{"amount": 5000000000}`} {
		invalid := req
		invalid.Body = body
		p.Send(t, invalid).WantFresh(t, 400)
	}
	wantResult(t, p.Send(t, req), 201, `{"balance":900}`)
}

func (b *bank) testWithoutID(t *testing.T) {
	req := debit(b.openAccount(), 100)
	wantResult(t, b.sendDirectly(t, req), 201, `{"balance":900}`)
	wantResult(t, b.sendDirectly(t, req), 201, `{"balance":800}`)
}

func (b *bank) testLostStore(t *testing.T) {
	p, account := b.startProxy(t), b.openAccount()
	req := debit(account, 100)
	wantResult(t, p.Send(t, req), 201, `{"balance":900}`)
	p.Restart() // the memory store forgets every key
	wantResult(t, p.Send(t, req), 201, `{"balance":900}`)
	b.wantAttempts(t, 2)
	b.wantBalance(t, account, 900)
}
