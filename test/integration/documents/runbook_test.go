//go:build unix

package documents

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/support/testenv"
)

// TestRunbookScript verifies that check.py marks a row as not executed only if its search works. A
// search without credentials often succeeds with an empty result.
func TestRunbookScript(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "python3")
	blocks := codeBlocks(t, "docs/operations/unknown-outcomes.md")
	script := blocks[slices.IndexFunc(blocks, func(b block) bool { return b.lang == "python" })].text
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		found := ""
		if reference := r.FormValue("reference"); r.Header.Get("Authorization") == "Bearer valid" && !slices.Contains([]string{"inv-3", "inv-5", "inv-6"}, reference) {
			found = fmt.Sprintf(`{"reference": %q}`, reference)
		}
		fmt.Fprintf(w, `{"data": [%s]}`, found)
	}))
	t.Cleanup(api.Close)
	const export = `state,cause,reference,reference_inexact,outcome
unknown,reset,inv-2,false,
completed,500,inv-3,false,
completed,402,inv-5,false,
completed,200 error_if,inv-6,false,
unknown,reset,inv-4,false,
unknown,reset,inv-4,false,
`
	const checked = "inv-2 reset executed\ninv-3 500 not-executed\ninv-5 402 left blank\ninv-6 200 error_if "

	for _, test := range []struct {
		name, headers, selected, output string
		succeeds                        bool
	}{
		{"with a token", `{"Authorization": "Bearer valid"}`, "", checked + "left blank\ninv-4 reset left blank\n", true},
		{"with matches selected", `{"Authorization": "Bearer valid"}`, `"200 error_if"`, checked + "not-executed\n", true},
		{"without a token", "{}", "", "The search cannot find inv-1.", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), "python3", "-c",
				strings.NewReplacer("http://127.0.0.1:3000", api.URL, "HEADERS = {}", "HEADERS = "+test.headers,
					"SELECTED = [", "SELECTED = ["+test.selected).Replace(script))
			cmd.Dir = t.TempDir()
			if err := os.WriteFile(filepath.Join(cmd.Dir, "failed.csv"), []byte(export), 0o600); err != nil {
				t.Fatal(err)
			}
			out, err := cmd.CombinedOutput()
			if (err == nil) != test.succeeds || !strings.HasPrefix(string(out), test.output) {
				t.Errorf("got error %v and output\n%s\nwant success = %t and\n%s", err, out, test.succeeds, test.output)
			}
			if _, err := os.Stat(filepath.Join(cmd.Dir, "checked.csv")); (err == nil) != test.succeeds {
				t.Errorf("checked.csv: got error %v, want the file only after a success", err)
			}
		})
	}
}

// TestRunbookKeepsPaymentsFromStrangers follows the runbook's bulk procedure after a stranger has
// sent another account's reference during an outage.
func TestRunbookKeepsPaymentsFromStrangers(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "curl")
	const payment = "pay_of_acme"
	var attempts atomic.Int32
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			attempts.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintf(w, `{"data": [{"id": %q, "reference": "inv-1"}]}`, payment)
	}))
	t.Cleanup(api.Close)
	blocks := codeBlocks(t, "docs/operations/unknown-outcomes.md")
	containing := func(text string) block {
		return blocks[slices.IndexFunc(blocks, func(b block) bool { return strings.Contains(b.text, text) })]
	}
	steal := block{pos: "the stranger's request", text: `curl -s http://127.0.0.1:8080/payments ` +
		`-H 'X-Account: stranger' -H 'Idempotency-Key: k' -d '{"reference": "inv-1"}'`}

	s := newSession(t)
	s.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	s.replacements["--older-than 2s"] = ""
	s.run(containing(">control-token"))
	s.configure(containing("routes:"))
	s.run(block{pos: "start the proxy", text: "idemproxy serve -c idemproxy.yaml"})
	s.run(steal)
	s.run(containing(">failed.csv"))
	s.runProgram(containing("import csv"))
	s.run(containing("--from-file checked.csv"))
	s.run(steal)
	if strings.Contains(s.output, payment) || !strings.Contains(s.output, "response_not_stored") {
		t.Errorf("the stranger's retry got %s, want response_not_stored", s.output)
	}
	if got := attempts.Load(); got != 1 {
		t.Errorf("got %d requests at the upstream, want 1", got)
	}
}

// TestRunbookReleasesNoRejection follows the recipe that releases all keys of an incident. A late
// retry must not charge a declined card.
func TestRunbookReleasesNoRejection(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "curl")
	var executed sync.Map
	var repaired atomic.Bool
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(r.FormValue("status"))
		switch {
		case r.Method != http.MethodPost:
		case repaired.Load():
			executed.Store(status, true)
		default:
			w.WriteHeader(status)
			fmt.Fprint(w, `{"error": "failed"}`)
		}
	}))
	t.Cleanup(api.Close)
	page, err := os.ReadFile(filepath.Join(root, "docs/operations/unknown-outcomes.md"))
	if err != nil {
		t.Fatal(err)
	}
	requests := block{pos: "the requests", text: `for s in 200 402 500 502; do curl -s http://127.0.0.1:8080/ -H "Idempotency-Key: $s" -d status=$s; done`}

	s := newSession(t)
	s.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	s.configure(block{text: `{upstream: {url: "http://127.0.0.1:3000"}, defaults: {error_if: [{json: /error}]}, store: {type: redis, redis: {url: "redis://127.0.0.1:6379/0"}}}`})
	s.run(block{pos: "start the proxy", text: "idemproxy serve -c idemproxy.yaml"})
	s.run(requests)
	repaired.Store(true)
	s.run(block{pos: "the export", text: "idemproxy keys list -c idemproxy.yaml --failed --csv >incident.csv"})
	s.run(block{pos: "the recipe", text: regexp.MustCompile("sed [^`]*incident.csv[^`]*").FindString(string(page))})
	s.run(requests)
	for status, want := range map[int]bool{200: false, 402: false, 500: true, 502: true} {
		if _, got := executed.Load(status); got != want {
			t.Errorf("the retry after a %d: got executed = %t, want %t", status, got, want)
		}
	}
}

// TestRunbookPurgesFloodBySize follows the runbook after a flood whose responses have the same
// status as the real ones.
func TestRunbookPurgesFloodBySize(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "jq")
	var executions atomic.Int32
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			executions.Add(1)
			size, _ := strconv.ParseInt(r.FormValue("size"), 10, 64)
			_, _ = io.CopyN(w, rand.Reader, size)
		}
	}))
	t.Cleanup(api.Close)
	send := func(size int) block {
		return block{pos: "ten requests", text: fmt.Sprintf(
			`for i in $(seq 10); do curl -fs -o response http://127.0.0.1:8080/ -H "Idempotency-Key: %d-$i" -d size=%[1]d; done`, size)}
	}
	realOnes, flood := send(400_000), send(900_000)
	blocks := codeBlocks(t, "docs/operations/troubleshooting.md")

	s := newSession(t)
	s.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	s.configure(block{text: `{upstream: {url: "http://127.0.0.1:3000"}, store: {type: redis, redis: {url: "redis://127.0.0.1:6379/0"}}}`})
	s.run(block{pos: "start the proxy", text: "idemproxy serve -c idemproxy.yaml"})
	s.run(realOnes)
	s.run(flood)
	s.run(blocks[slices.IndexFunc(blocks, func(b block) bool { return strings.Contains(b.text, "size_bytes") })])
	for _, retries := range []struct {
		block block
		want  int32
	}{{realOnes, 0}, {flood, 10}} {
		executions.Store(0)
		s.run(retries.block)
		if got := executions.Load(); got != retries.want {
			t.Errorf("%s: got %d executions after the purge, want %d", retries.block.text, got, retries.want)
		}
	}
}
