//go:build unix

package documents

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/support/testenv"
)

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
		fmt.Fprintf(w, `{"data": [{"id": %q, "reference": %q}]}`, payment, r.FormValue("reference"))
	}))
	t.Cleanup(api.Close)
	containing := func(text string) block { return instruction(t, runbook, text) }
	steal := block{pos: "the stranger's request", text: `curl -s http://127.0.0.1:8080/payments ` +
		`-H 'X-Account: stranger' -H 'Idempotency-Key: k' -d '{"reference": "inv-1"}'`}

	s := newSession(t)
	s.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	s.env = append(s.env, "MIN_AGE=1ms")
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
