package integration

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
	"idemproxy/test/testenv"
)

var runClients = flag.Bool("clients", false, "run the clients that others wrote, and write docs/clients.md")

const clientFiles = "testdata/clients"

// clients are run in their directory. Each prints, for each request, the status and whether it is a replay.
var clients = []struct{ name, file, version, command string }{
	{"curl with `--retry`", "curl.sh", "curl --version", "bash curl.sh --http1.1"},
	{"curl with `--retry`, HTTP/2", "curl.sh", "curl --version", "bash curl.sh --http2-prior-knowledge"},
	{"curl with `--retry`, `Expect`", "curl.sh", "curl --version", "bash curl.sh '-H Expect:100-continue'"},
	{"Java, `HttpClient`", "Client.java", "java --version", "java Client.java"},
	{"Node, `fetch`", "fetch.js", "node --version", "node fetch.js"},
	{"axios with axios-retry", "axios.js", `node -p "require('axios').VERSION"`, "node axios.js"},
	{"Stripe for Node", "stripe.js", `node -p "require('stripe').PACKAGE_VERSION"`, "node stripe.js"},
	{"requests with `Retry`", "retry.py", "/usr/bin/python3 -c 'import requests; print(requests.__version__)'", "/usr/bin/python3 retry.py"},
	{"Ruby, `Net::HTTP`", "net_http.rb", "ruby --version", "ruby net_http.rb"},
	{"PHP, curl", "curl.php", "php --version", "php curl.php"},
	{"grpc-go with `retryPolicy`", "grpc.go", "go list -m google.golang.org/grpc", "go run grpc.go"},
}

// sold responds to any client with 200.
func sold(w http.ResponseWriter, r *harness.UpstreamRequest) {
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

// inClients runs a command beside the clients, and returns its lines.
func inClients(t *testing.T, command string, args ...string) []string {
	modules, err := filepath.Abs("../../.cache/clients/node_modules")
	if err != nil {
		t.Error(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", append([]string{"-c", command + ` "$@"`, "sh"}, args...)...)
	cmd.Dir, cmd.Env = clientFiles, append(os.Environ(), "NODE_PATH="+modules)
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

// A trial is a client before a proxy of its own.
type trial struct {
	*harness.Proxy
	up      *harness.Upstream
	way     *testenv.Shim // from the client to the proxy
	command string
}

func newTrial(t *testing.T, command, limits string) *trial {
	up := harness.NewUpstream(t, sold)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Limits: limits, Routes: "  - {name: all, path: /, max_request_body: 4MiB}"})
	return &trial{p, up, testenv.StartShim(t, p.Addr), command}
}

// sends lets the client send requests, each a key and an item.
func (c *trial) sends(t *testing.T, requests ...string) <-chan []string {
	got := make(chan []string, 1)
	args := append([]string{"http://" + c.way.Addr() + "/pay"}, requests...)
	go func() { got <- inClients(t, c.command, args...) }()
	return got
}

// TestClients runs the real clients.
func TestClients(t *testing.T) {
	if !*runClients {
		t.Skip("make clients runs it")
	}
	page, err := os.ReadFile("../../docs/clients.md")
	if err != nil {
		t.Fatal(err)
	}
	head, _, _ := strings.Cut(string(page), "| client |")
	table := "| client | version | 409 `in_progress` | 503 | cut connection |\n| --- | --- | --- | --- | --- |\n"
	for _, c := range clients {
		t.Run(c.name, func(t *testing.T) {
			version := regexp.MustCompile(`\d+(\.\d+)+`).FindString(strings.Join(inClients(t, c.version), " "))
			ordinary(t, c.name, c.command)
			table += fmt.Sprintf("| [%s](../test/integration/%s/%s) | %s | %s | %s | %s |\n", c.name, clientFiles, c.file, version,
				inProgress(t, c.command), unavailable(t, c.command), cutOff(t, c.command))
		})
	}
	if !t.Failed() {
		harness.WriteFile(t, "../../docs/clients.md", head+table)
	}
}

// ordinary sends a form, again, another with its key, and a large one twice.
func ordinary(t *testing.T, name, command string) {
	c := newTrial(t, command, "")
	first := make(chan []byte, 1)
	c.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Seq == 1 {
			first <- c.way.Sent()
		}
		sold(w, r)
	})
	large := filepath.Join(harness.Suite.Dir, "large")
	harness.WriteFile(t, large, strings.Repeat("0123456789abcdef", 2<<20/16))
	got := harness.Receive(t, "end of the client", c.sends(t, "a-key", "tea", "a-key", "tea", "a-key", "cake", "another", large, "another", large))
	want := []string{"200", "200 true", "422", "200", "200 true"}
	if strings.HasPrefix(name, "grpc") {
		want[2] = "InvalidArgument" // key_reuse
	}
	if !slices.Equal(got, want) {
		t.Errorf("the client got %q, want %q", got, want)
	}
	c.up.WantExecutions(t, 2)
	file := strings.Trim(regexp.MustCompile(`\W+`).ReplaceAllString(strings.ToLower(name), "_"), "_") + ".request"
	harness.WriteFile(t, filepath.Join(clientFiles, file), string(harness.Receive(t, "first request", first)))
	if c.way.Accepted() > 2 { // Node's fetch takes turns with two
		t.Errorf("five requests took %d connections", c.way.Accepted())
	}
}

// inProgress sends a request whose key is in use.
func inProgress(t *testing.T, command string) string {
	c, g := newTrial(t, command, ""), harness.NewGate(t)
	c.up.SetHandler(harness.Gated(g, sold))
	first := c.sends(t, "a-key", "tea")
	g.AwaitArrival(t)
	second := c.sends(t, "a-key", "tea")
	c.AwaitLog(t, `"in_progress"`)
	g.Open()
	if got := harness.Receive(t, "end of the first client", first); got[0] != "200" {
		t.Errorf("the first client got %q", got)
	}
	return c.ends(t, second, 1)
}

// unavailable sends a request to a proxy that has no room for it.
func unavailable(t *testing.T, command string) string {
	c, g := newTrial(t, command, "max_concurrent: 1"), harness.NewGate(t)
	c.up.SetHandler(harness.Gated(g, sold))
	first := c.SendAsync(harness.Request{Key: harness.NewKey()})
	g.AwaitArrival(t)
	second := c.sends(t, "a-key", "tea")
	c.AwaitLog(t, `"overloaded"`)
	g.Open()
	first.Wait(t)
	return c.ends(t, second, 0)
}

// cutOff cuts a connection that was used before, when the second request on it has been executed.
func cutOff(t *testing.T, command string) string {
	c := newTrial(t, command, "")
	c.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Seq == 2 {
			c.way.Pause()
		}
		sold(w, r)
	})
	got := c.sends(t, "a-key", "tea", "another", "tea")
	c.AwaitMetricAtLeast(t, `requests_total{outcome="executed",route="all"}`, 2)
	c.way.Cut()
	c.way.Resume()
	return c.ends(t, got, 2)
}

// ends says what the client did by itself.
func (c *trial) ends(t *testing.T, results <-chan []string, executed int) string {
	t.Helper()
	got := harness.Receive(t, "end of the client", results)
	last := got[len(got)-1]
	if executed > 0 {
		c.up.WantExecutions(t, executed)
	}
	if strings.HasPrefix(last, "200") {
		return "retries"
	}
	return last
}

// The first request of each client, as make clients recorded it, is executed once and replayed.
func TestRecordedClients(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob(clientFiles + "/*.request")
	if err != nil || len(files) != len(clients) {
		t.Fatalf("%d requests of %d clients, %v", len(files), len(clients), err)
	}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		up, p := harness.StartWithUpstream(t, harness.MemoryStore(), sold, "  - {name: all, path: /}")
		if !bytes.HasPrefix(raw, []byte(http2.ClientPreface)) {
			req := harness.Request{Raw: string(raw)}
			first := p.Send(t, req).WantFresh(t, 200)
			p.Send(t, req).WantReplayOf(t, first)
		} else if first, second := sendFrames(t, p, raw), sendFrames(t, p, raw); first != "200 " || second != "200 true" {
			t.Errorf("%s: %q, then %q", file, first, second)
		}
		up.WantExecutions(t, 1)
	}
}

// sendFrames sends the bytes of an HTTP/2 client, and returns the status and whether it is a replay.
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
