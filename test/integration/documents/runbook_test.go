//go:build unix

package documents

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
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
		if reference := r.FormValue("reference"); r.Header.Get("Authorization") == "Bearer valid" && reference != "inv-3" {
			found = fmt.Sprintf(`{"reference": %q}`, reference)
		}
		fmt.Fprintf(w, `{"data": [%s]}`, found)
	}))
	t.Cleanup(api.Close)
	const export = "reference,reference_inexact,outcome,response_status,response_headers,response_body\ninv-2,false,,,,\ninv-3,false,,,,\ninv-4,false,,,,\ninv-4,false,,,,\n"

	for _, test := range []struct {
		name, headers, output string
		succeeds              bool
	}{
		{"with a token", `{"Authorization": "Bearer valid"}`, "inv-2 executed\ninv-3 not-executed\ninv-4 needs a manual check\n", true},
		{"without a token", "{}", "The search cannot find inv-1.", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), "python3", "-c",
				strings.NewReplacer("http://127.0.0.1:3000", api.URL, "HEADERS = {}", "HEADERS = "+test.headers).Replace(script))
			cmd.Dir = t.TempDir()
			if err := os.WriteFile(filepath.Join(cmd.Dir, "unknown.csv"), []byte(export), 0o600); err != nil {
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
	s.run(containing(">unknown.csv"))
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
