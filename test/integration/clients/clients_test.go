// Package clients tests the proxy with third-party HTTP and gRPC clients, as their users configure
// them.
package clients

import (
	"bytes"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

var all = flag.Bool("all", false, "run the third-party clients, which must be installed")

func TestMain(m *testing.M) { harness.Main(m) }

// update writes a generated file if UPDATE_GOLDEN is set, as it is by `make clients`.
func update(t *testing.T, name, content string) {
	if os.Getenv("UPDATE_GOLDEN") != "" {
		harness.WriteFile(t, name, content)
	}
}

const clientDir = "testdata"

// clients lists the third-party clients, which run in clientDir. For each request, a client prints
// the status and indicates whether the response is a replay. TIMEOUT_SECONDS sets its timeout.
var clients = []struct{ name, file, version, command string }{
	{"curl with `--retry`", "curl.sh", "curl --version", "bash curl.sh --http1.1"},
	{"curl with `--retry`, HTTP/2", "curl.sh", "curl --version", "bash curl.sh --http2-prior-knowledge"},
	{"curl with `--retry`, `Expect`", "curl.sh", "curl --version", "bash curl.sh '-H Expect:100-continue'"},
	{"Java, `HttpClient`", "Client.java", "java --version", "java Client.java"},
	{"Node, `fetch`", "fetch.js", "node --version", "node fetch.js"},
	{"axios with axios-retry", "axios.js", `node -p "require('axios').VERSION"`, "node axios.js"},
	{"got with `retry`", "got.js", `node -p "require(process.env.NODE_PATH + '/got/package.json').version"`, "node got.js"},
	{"Stripe for Node", "stripe.js", `node -p "require('stripe').PACKAGE_VERSION"`, "node stripe.js"},
	{"requests with `Retry`", "retry.py", "/usr/bin/python3 -c 'import requests; print(requests.__version__)'", "/usr/bin/python3 retry.py"},
	{"Ruby, `Net::HTTP`", "net_http.rb", "ruby --version", "ruby net_http.rb"},
	{"PHP, curl", "curl.php", "php --version", "php curl.php"},
	{"grpc-go with `retryPolicy`", "grpc.go", "go list -m google.golang.org/grpc", "go run grpc.go"},
}

// respondOK sends a 200 response. The body is gRPC or JSON, depending on the request.
func respondOK(w http.ResponseWriter, r *harness.UpstreamRequest) {
	if r.Header.Get("Content-Type") != "application/grpc" {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"id":"%d"}`, r.Seq)
		return
	}
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Trailer", "Grpc-Status")
	_, _ = w.Write(make([]byte, 5)) // an empty message
	w.Header().Set("Grpc-Status", "0")
}

// runInClientDir runs a shell command in clientDir and returns its output lines.
func runInClientDir(t *testing.T, command string, args ...string) []string {
	modules, err := filepath.Abs("../../../.cache/clients/node_modules")
	if err != nil {
		t.Error(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", append([]string{"-c", command + ` "$@"`, "sh"}, args...)...)
	cmd.Dir, cmd.Env = clientDir, append(os.Environ(), "NODE_PATH="+modules)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Errorf("%s: %v\n%s%s", command, err, out, &stderr)
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	for i, line := range lines {
		lines[i] = strings.TrimSpace(line)
	}
	return lines
}

// A clientFixture connects a client program to a dedicated proxy and upstream.
type clientFixture struct {
	*harness.Proxy
	up      *harness.Upstream
	shim    *testenv.Shim // sits between the client and the proxy
	command string
}

func newClientFixture(t *testing.T, command string, cfg harness.Config) *clientFixture {
	up := harness.NewUpstream(t, respondOK)
	cfg.Store, cfg.UpstreamURL, cfg.Routes = harness.MemoryStore(), up.URL, "  - {name: all, path: /, max_request_body: 4MiB}"
	p := harness.Start(t, cfg)
	return &clientFixture{p, up, testenv.StartShim(t, p.Addr), command}
}

// send runs the client in the background and delivers its output on the returned channel. The
// requests slice holds two strings for each request: an idempotency key and the item to order.
func (c *clientFixture) send(t *testing.T, requests ...string) <-chan []string {
	got := make(chan []string, 1)
	args := append([]string{"http://" + c.shim.Addr() + "/pay"}, requests...)
	go func() { got <- runInClientDir(t, c.command, args...) }()
	return got
}

// TestClients runs the third-party clients and regenerates the table in examples/clients/README.md.
func TestClients(t *testing.T) {
	if !*all {
		t.Skip("requires -all")
	}
	page, err := os.ReadFile("../../../examples/clients/README.md")
	if err != nil {
		t.Fatal(err)
	}
	head, _, _ := strings.Cut(string(page), "| Client |")
	table := "| Client | Version | Timeout | 409 `in_progress` | 503 | Broken connection |\n| --- | --- | --- | --- | --- | --- |\n"
	for _, c := range clients {
		t.Run(c.name, func(t *testing.T) {
			version := regexp.MustCompile(`\d+(\.\d+)+`).FindString(strings.Join(runInClientDir(t, c.version), " "))
			checkBasics(t, c.name, c.command)
			row := fmt.Sprintf("| [%s](../../test/integration/clients/%s/%s) | %s | %s | %s | %s | %s |\n", c.name, clientDir, c.file, version,
				onTimeout(t, c.command), onInProgress(t, c.command), onOverloaded(t, c.command), onConnectionCut(t, c.command))
			// a program's other variants are tested but not listed
			if !strings.Contains(table, "/"+c.file+")") {
				table += row
			}
		})
	}
	if !t.Failed() {
		update(t, "../../../examples/clients/README.md", head+table)
	}
}

// checkBasics sends a form, retries it, reuses its key for a different form, and sends a large form
// twice. It saves the first request for TestRecordedClients.
func checkBasics(t *testing.T, name, command string) {
	c := newClientFixture(t, command, harness.Config{})
	first := make(chan []byte, 1)
	c.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Seq == 1 {
			first <- c.shim.Sent()
		}
		respondOK(w, r)
	})
	large := filepath.Join(harness.Suite.Dir, "large")
	harness.WriteFile(t, large, strings.Repeat("0123456789abcdef", 2<<20/16))
	got := harness.Receive(t, "client output", c.send(t, "a-key", "tea", "a-key", "tea", "a-key", "cake", "another", large, "another", large))
	want := []string{"200", "200 true", "422", "200", "200 true"}
	if strings.HasPrefix(name, "grpc") {
		want[2] = "InvalidArgument" // the gRPC status for key_reuse
	}
	if !slices.Equal(got, want) {
		t.Errorf("the client got %q, want %q", got, want)
	}
	c.up.WantExecutions(t, 2)
	file := strings.Trim(regexp.MustCompile(`\W+`).ReplaceAllString(strings.ToLower(name), "_"), "_") + ".request"
	update(t, filepath.Join(clientDir, file), string(harness.Receive(t, "first request", first)))
	if c.shim.Accepted() > 2 { // Node's fetch alternates between two connections
		t.Errorf("five requests used %d connections, want at most 2", c.shim.Accepted())
	}
}

// onTimeout reports how the client handles its own timeout while the upstream is still working. If
// the client retries, the retry must wait and get the response.
func onTimeout(t *testing.T, command string) string {
	c := newClientFixture(t, "TIMEOUT_SECONDS=3 "+command, harness.Config{})
	g := harness.NewGate(t)
	c.up.SetHandler(harness.Gated(g, respondOK))
	results := c.send(t, "a-key", "tea")
	g.AwaitArrival(t)
	var isWaiting, wasRejected bool
	harness.Eventually(t, "the client to retry or exit", func() bool {
		isWaiting = c.Metric(t, `idemproxy_waiting{reason="duplicate",route="all"}`) > 0
		wasRejected = strings.Contains(c.Log.String(), `"in_progress"`)
		return isWaiting || wasRejected || len(results) > 0
	})
	g.Open()
	cell := c.outcome(t, results, 1)
	switch {
	case wasRejected:
		t.Errorf("the retry after a timeout got 409 in_progress; the client's outcome is %q", cell)
	case isWaiting && cell != "retries":
		t.Errorf("the retry after a timeout got %q, want 200", cell)
	}
	return cell
}

// onInProgress reports how the client handles a 409 for a key whose first client is still
// connected.
func onInProgress(t *testing.T, command string) string {
	// By default, the second client would wait if it took more than five seconds to start.
	c, g := newClientFixture(t, command, harness.Config{Defaults: "in_flight: reject"}), harness.NewGate(t)
	c.up.SetHandler(harness.Gated(g, respondOK))
	first := c.send(t, "a-key", "tea")
	g.AwaitArrival(t)
	second := c.send(t, "a-key", "tea")
	c.AwaitLog(t, `"in_progress"`)
	g.Open()
	if got := harness.Receive(t, "output of the first client", first); got[0] != "200" {
		t.Errorf("the first client got %q, want 200", got)
	}
	return c.outcome(t, second, 1)
}

// onOverloaded reports how the client handles a 503 from a proxy at its concurrency limit.
func onOverloaded(t *testing.T, command string) string {
	c, g := newClientFixture(t, command, harness.Config{Limits: "max_concurrent: 1"}), harness.NewGate(t)
	c.up.SetHandler(harness.Gated(g, respondOK))
	first := c.SendAsync(harness.Request{Key: harness.NewKey()})
	g.AwaitArrival(t)
	second := c.send(t, "a-key", "tea")
	c.AwaitLog(t, `"overloaded"`)
	g.Open()
	first.Wait(t)
	return c.outcome(t, second, 0)
}

// onConnectionCut reports how the client reacts when a keep-alive connection is cut after the
// upstream has executed the second request on it.
func onConnectionCut(t *testing.T, command string) string {
	c := newClientFixture(t, command, harness.Config{})
	c.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Seq == 2 {
			c.shim.Pause()
		}
		respondOK(w, r)
	})
	got := c.send(t, "a-key", "tea", "another", "tea")
	c.AwaitMetricAtLeast(t, `requests_total{outcome="executed",route="all"}`, 2)
	c.shim.Cut()
	c.shim.Resume()
	return c.outcome(t, got, 2)
}

// outcome waits for the client to exit and returns the text for its cell in the results table. If
// the last request succeeded, the text is "retries". If it failed, the text is the status or error
// that the client printed. If executed is positive, outcome also checks that the upstream executed
// that many requests.
func (c *clientFixture) outcome(t *testing.T, results <-chan []string, executed int) string {
	t.Helper()
	got := harness.Receive(t, "client output", results)
	last := got[len(got)-1]
	if executed > 0 {
		c.up.WantExecutions(t, executed)
	}
	if strings.HasPrefix(last, "200") {
		return "retries"
	}
	return last
}

// Each client's first request, as recorded by "make clients", is executed once and replayed.
func TestRecordedClients(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob(clientDir + "/*.request")
	if err != nil || len(files) != len(clients) {
		t.Fatalf("got %d recorded requests, want %d (error %v)", len(files), len(clients), err)
	}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		up, p := harness.StartWithUpstream(t, harness.MemoryStore(), respondOK, "  - {name: all, path: /}")
		if !bytes.HasPrefix(raw, []byte(http2.ClientPreface)) {
			req := harness.Request{Raw: string(raw)}
			first := p.Send(t, req).WantFresh(t, 200)
			p.Send(t, req).WantReplayOf(t, first)
		} else if first, second := sendFrames(t, p, raw), sendFrames(t, p, raw); first != "200 " || second != "200 true" {
			t.Errorf("%s: got %q and then %q, want 200 and its replay", file, first, second)
		}
		up.WantExecutions(t, 1)
	}
}

// sendFrames sends recorded HTTP/2 frames and returns the response's status and replay header,
// separated by a space.
func sendFrames(t *testing.T, p *harness.Proxy, raw []byte) string {
	conn, err := harness.Dial(p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(raw); err != nil {
		t.Fatal(err)
	}
	for c := harness.NewFrameConn(conn); ; {
		frame, err := c.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if headers, ok := frame.(*http2.MetaHeadersFrame); ok {
			replayed := ""
			for _, f := range headers.RegularFields() {
				if strings.EqualFold(f.Name, harness.ReplayHeader) {
					replayed = f.Value
				}
			}
			return headers.PseudoValue("status") + " " + replayed
		}
	}
}
