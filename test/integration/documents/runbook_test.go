//go:build unix

package documents

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/support/testenv"
)

// runbookProxySetup starts a proxy with the route that the runbook's commands name.
const runbookProxySetup = `
head -c 32 /dev/urandom | base64 >control-token
cat >idemproxy.yaml <<END
upstream: {url: "http://127.0.0.1:3000", health_path: /health}
store: {type: file, file: {path: idemproxy.db}}
control: {listen: "127.0.0.1:9091", token_file: control-token}
routes: [{name: payments, path: /payments, identity_header: X-Account, reference: {json: /reference}}]
END
idemproxy serve -c idemproxy.yaml
`

// runbookSetup creates the incident that the runbook resolves: three lost responses, a rejection,
// and a lost response without a reference, between two successes. It also saves a provider's pages,
// and copies the runbook's script, with the session's port in place of the documented one.
const runbookSetup = `
idemproxy demo --api 127.0.0.1:3000` + runbookProxySetup + `
pay() { curl -s "http://127.0.0.1:8080/payments$2" -H 'X-Account: acme' -H "Idempotency-Key: order-$1" -d "$3"; }
pay 0 '' '{"amount": 1999, "reference": "inv-0"}'
for n in 1 2 3; do pay $n '?drop=first' '{"amount": 1999, "reference": "inv-'$n'"}'; done
pay 4 '' '{"amount": "all", "reference": "inv-4"}'
pay 5 '?drop=first' '{"amount": 1999}'
pay 99 '' '{"amount": 1999, "reference": "inv-99"}'
for n in 1 2 3; do echo '{"data": [{"metadata": {"order": "inv-'$n'"}, "status": "succeeded"}]}' >page-$n.json; done
echo '{"amount": 1999}' >payment.json
sed 's|http://127.0.0.1:[0-9]*|http://127.0.0.1:3000|' examples/runbook/check.py >check.py
export MIN_AGE=1ms
until [ "$(idemproxy keys list -c idemproxy.yaml --failed --older-than 1ms --json | wc -l)" -eq 5 ]; do sleep 0.1; done
`

// runCheckScript is the command with which the runbook runs its script.
const runCheckScript = "python3 check.py"

// withCheckScript returns a block that saves the runbook's script, and then runs b. A test can edit
// the script in the block's text, as a reader would edit the copy.
func withCheckScript(t *testing.T, b block) block {
	t.Helper()
	testenv.RequireProgram(t, "python3")
	b.text = "cat >check.py <<'END'\n" + readDocument(t, "examples/runbook/check.py") + "END\n" + b.text
	return b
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
		fmt.Fprintf(w, `{"data": [{"id": %q, "reference": %q}]}`, payment, r.FormValue("reference"))
	}))
	t.Cleanup(api.Close)
	containing := func(text string) block { return instruction(t, runbook, text) }
	steal := block{pos: "the stranger's request", text: `curl -s http://127.0.0.1:8080/payments ` +
		`-H 'X-Account: stranger' -H 'Idempotency-Key: k' -d '{"reference": "inv-1"}'`}

	s := newSession(t)
	s.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	s.env = append(s.env, "MIN_AGE=1ms")
	s.run(block{pos: "start the proxy", text: runbookProxySetup})
	s.run(steal)
	s.run(containing(">failed.csv"))
	s.run(withCheckScript(t, containing(runCheckScript)))
	s.run(containing("--from-file checked.csv"))
	s.run(steal)
	if strings.Contains(s.output, payment) || !strings.Contains(s.output, "response_not_stored") {
		t.Errorf("the stranger's retry got %s, want response_not_stored", s.output)
	}
	if got := attempts.Load(); got != 1 {
		t.Errorf("got %d requests at the upstream, want 1", got)
	}
}

// A chargingShop charges at its provider, and then commits the order. The first attempt of an order
// crashes at the step that its reference names.
type chargingShop struct {
	mu                        sync.Mutex
	attempts, charges, orders map[string]int // by reference
}

func (s *chargingShop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Method == http.MethodGet {
		reference := r.FormValue("reference")
		table := map[string]map[string]int{"/payments": s.orders, "/provider": s.charges}[r.URL.Path]
		_ = json.NewEncoder(w).Encode(map[string]any{"data": workingSearch(reference, make([]operation, table[reference]))})
		return
	}

	reference := r.Header.Get("Idempotency-Key")
	s.attempts[reference]++
	step := func(name string) {
		if reference == name && s.attempts[reference] == 1 {
			panic(http.ErrAbortHandler)
		}
	}
	step("before-charge")
	s.charges[reference]++
	step("before-commit")
	s.orders[reference]++
	step("after-commit")
}

// providerSearch is the function that the runbook asks its reader to add.
const providerSearch = `def provider(reference: str) -> list[str]:
    with urllib.request.urlopen("http://127.0.0.1:3000/provider?reference=" + reference) as response:
        return [charge["reference"] for charge in json.load(response)["data"]]

SEARCHES = [search, provider]`

func TestRunbookChargesOnceIfShopChargesBeforeCommit(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "curl")
	shop := &chargingShop{attempts: map[string]int{}, charges: map[string]int{}, orders: map[string]int{}}
	api := httptest.NewServer(shop)
	t.Cleanup(api.Close)
	containing := func(text string) block { return instruction(t, runbook, text) }
	sendAll := block{pos: "the orders", text: `for order in inv-0 before-charge before-commit after-commit inv-99; do
curl -s http://127.0.0.1:8080/payments -H 'X-Account: acme' -H "Idempotency-Key: $order" -d '{"reference": "'$order'"}'
done`}
	script := withCheckScript(t, containing(runCheckScript))
	script.text = strings.Replace(script.text, "SEARCHES = [search]", providerSearch, 1)

	s := newSession(t)
	s.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	s.env = append(s.env, "MIN_AGE=1ms")
	s.run(block{pos: "start the proxy", text: runbookProxySetup})
	s.run(sendAll)
	s.run(containing(">failed.csv"))
	s.run(script)
	if !regexp.MustCompile(`before-commit .*search found nothing; provider found .*Check it by hand`).MatchString(s.output) {
		t.Errorf("the script doesn't report the half-done order:\n%s", s.output)
	}
	s.run(containing("--from-file checked.csv"))
	s.run(sendAll)

	shop.mu.Lock()
	defer shop.mu.Unlock()
	if want := map[string]int{"inv-0": 1, "before-charge": 1, "before-commit": 1, "after-commit": 1, "inv-99": 1}; !maps.Equal(shop.charges, want) {
		t.Errorf("got the charges %v, want one for each order", shop.charges)
	}
}
