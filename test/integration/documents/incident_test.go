//go:build unix

package documents

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/support/testenv"
)

// This file has the incident on which TestProcedures runs the documented procedures.

// A result is what the service does with the first attempt of an operation. It executes every later
// attempt.
type result struct {
	acts   bool // the operation takes effect
	status int  // 0 closes the connection
	body   string
	size   int64 // of a random body
}

var (
	success      = result{acts: true, status: 200}
	largeSuccess = result{acts: true, status: 200, size: 600_000}
	lostResponse = result{acts: true}
	lostRequest  = result{}
	// sameKey marks a request whose key another route has used, so that it is never forwarded.
	sameKey = result{status: -1}
)

// An operation is a request that its client repeats unchanged.
type operation struct {
	name            string
	path, reference string
	first           result
	key             string // the name by default
	account         string // acme by default
}

// operations lists the requests of the incident. Each procedure is meant for a few of them, and the
// others are its bystanders. The keys that begin with "order" are those that the pages name.
var operations = []operation{
	{name: "success", path: "/payments", reference: "inv-0", first: success, key: "order-1"},
	{name: "lost response", path: "/payments", reference: "inv-2", first: lostResponse, key: "order-2"},
	{name: "another lost response", path: "/payments", reference: "inv-5", first: lostResponse, key: "order-5"},
	{name: "lost request", path: "/payments", reference: "inv-17", first: lostRequest, key: "order-17"},
	{name: "500 after acting", path: "/payments", reference: "inv-20", first: result{acts: true, status: 500}},
	{name: "500", path: "/payments", reference: "inv-21", first: result{status: 500}},
	{name: "error in 200", path: "/payments", reference: "inv-22", first: result{status: 200, body: `{"error": "down"}`}},
	{name: "decline", path: "/payments", reference: "inv-23", first: result{status: 402}},
	{name: "unknown order", path: "/payments", reference: "inv-24", first: result{status: 404}},
	{name: "first of two keys", path: "/payments", reference: "inv-25", first: result{status: 500}},
	{name: "second of two keys", path: "/payments", reference: "inv-25", first: lostRequest},
	{name: "old key of a paid order", path: "/payments", reference: "inv-26", first: result{status: 500}},
	{name: "new key of a paid order", path: "/payments", reference: "inv-26", first: success},
	{name: "old key of a failing order", path: "/payments", reference: "inv-27", first: result{status: 500}},
	{name: "ID in the path", path: "/orders/28/pay", reference: "inv-28", first: result{status: 500}},

	{name: "other client's success", path: "/payments", reference: "g-1", first: success, key: "order-1", account: "globex"},
	{name: "other client's lost response", path: "/payments", reference: "g-17", first: lostResponse, key: "order-17", account: "globex"},

	{name: "refund with 500", path: "/refunds", reference: "re-1", first: result{acts: true, status: 500}},
	{name: "refund with 504", path: "/refunds", reference: "re-2", first: result{acts: true, status: 504}},
	{name: "refund with 403", path: "/refunds", reference: "re-3", first: result{acts: true, status: 403}},
	{name: "refund that never ran", path: "/refunds", reference: "inv-0", first: lostRequest},
	{name: "refund with a payment's key", path: "/refunds", reference: "inv-17", first: sameKey, key: "order-17"},
	{name: "refund with a large receipt", path: "/refunds", reference: "re-4", first: largeSuccess},

	{name: "login", path: "/login", first: success},
	{name: "flood with 404", path: "/login", reference: "nobody", first: result{status: 404}, account: "stranger"},
	{name: "flood with 200", path: "/login", first: largeSuccess, account: "stranger"},

	{name: "event", path: "/webhooks/stripe", reference: "evt_1", first: success},
	{name: "another event", path: "/webhooks/stripe", reference: "evt_2", first: success},
	{name: "another sender's event", path: "/webhooks/mail", reference: "evt_1", first: success},

	{name: "later success", path: "/payments", reference: "inv-99", first: success},
}

// freshFailure is too recent for the export, and has the reference of an exported key.
var freshFailure = operation{name: "new key of a failing order", path: "/payments", reference: "inv-27", first: result{status: 500}}

const (
	incidentConfig = `
upstream: {url: "http://127.0.0.1:3000", health_path: none}
store: {type: redis, key_prefix: "shop:production:", redis: {url: "redis://127.0.0.1:6379/0"}}
control: {listen: "127.0.0.1:9091", token_file: /run/secrets/idem-control}
defaults: {reference: {json: /reference}, error_if: [{json: /error}]}
routes:`
	ownRoutes = `
  - {name: payments, path: /payments, identity_header: X-Account}
  - {name: orders, path: "/orders/{id}/pay", identity_header: X-Account}
  - {name: refunds, path: /refunds, identity_header: X-Account}
  - {name: login, path: /login, identity_header: X-Account}
  - {name: stripe, path: /webhooks/stripe, preset: webhook, key_from: [{json: /reference}]}
  - {name: mail, path: /webhooks/mail, preset: webhook, key_from: [{json: /reference}]}`
	oneRoute = `
  - {name: default, path: /, identity_header: X-Account}`
)

// A shop is the service of one environment.
type shop struct {
	proxyURL string

	mu       sync.Mutex
	sent     []operation
	attempts map[string]int    // by name
	hashes   map[string]string // by name
	effects  []operation
	search   func(reference string, found []operation) any // the data of a search's response
}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Method == http.MethodGet {
		reference := r.FormValue("reference")
		found := slices.DeleteFunc(slices.Clone(s.effects), func(op operation) bool {
			return op.reference != reference || !strings.Contains(op.path, "/pay")
		})
		_ = json.NewEncoder(w).Encode(map[string]any{"data": s.search(reference, found)})
		return
	}
	op := s.sent[slices.IndexFunc(s.sent, func(op operation) bool { return op.name == r.Header.Get("X-Operation") })]
	s.attempts[op.name]++
	s.hashes[op.name] = r.Header.Get("Idempotency-Operation")
	answer := op.first
	if s.attempts[op.name] > 1 || answer == sameKey {
		answer = success
	}
	if answer.acts {
		s.effects = append(s.effects, op)
	}
	if answer.status == 0 {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(answer.status)
	_, _ = io.WriteString(w, answer.body)
	_, _ = io.CopyN(w, rand.Reader, answer.size)
}

// workingSearch returns the payments as the sample API does.
func workingSearch(reference string, found []operation) any {
	return slices.Repeat([]map[string]string{{"reference": reference}}, len(found))
}

// send sends an operation for the first time.
func (s *shop) send(t *testing.T, op operation) {
	t.Helper()
	s.mu.Lock()
	s.sent = append(s.sent, op)
	s.mu.Unlock()
	s.attempt(t, op)
}

// attempt reports whether the proxy forwarded the operation, and whether it gave an operator's
// answer instead.
func (s *shop) attempt(t *testing.T, op operation) (forwarded, answered bool) {
	t.Helper()
	attempts := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.attempts[op.name]
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.proxyURL+op.path,
		strings.NewReader(fmt.Sprintf(`{"reference": %q}`, op.reference)))
	if err != nil {
		t.Fatal(err)
	}
	req.Close = true // net/http would repeat the request on a broken keep-alive connection
	req.Header.Set("X-Operation", op.name)
	req.Header.Set("X-Account", cmp.Or(op.account, "acme"))
	req.Header.Set("Idempotency-Key", cmp.Or(op.key, strings.ReplaceAll(op.name, " ", "-")))
	before := attempts()
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return attempts() > before, res.StatusCode == http.StatusCreated || strings.Contains(string(body), "response_not_stored")
}

// retryAll retries every operation. It returns the names of those that were executed, of those that
// got an operator's answer, and of those whose order has now taken effect twice.
func (s *shop) retryAll(t *testing.T) (executed, answered, duplicated []string) {
	t.Helper()
	for _, op := range s.sent {
		switch forwarded, gotAnswer := s.attempt(t, op); {
		case forwarded:
			executed = append(executed, op.name)
		case gotAnswer:
			answered = append(answered, op.name)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	seen := map[[3]string]bool{}
	for _, op := range s.effects {
		order := [3]string{op.account, op.path, op.reference}
		if seen[order] {
			duplicated = append(duplicated, op.name)
		}
		seen[order] = true
	}
	return executed, answered, duplicated
}

// An incident is a session in which production and staging share a Redis, and have both received
// all of the operations.
type incident struct {
	*session
	production, staging *shop
}

func newIncident(t *testing.T, routes string) *incident {
	t.Helper()
	in := &incident{session: newSession(t)}
	in.run(block{pos: "setup", text: "head -c 32 /dev/urandom | base64 >/run/secrets/idem-control; echo '{}' >payment.json"})
	in.staging = in.startShop("staging.yaml", strings.NewReplacer("production", "staging", "3000", "3001", "9091", "9191").Replace(incidentConfig)+routes, "3001", "8180", "9190")
	in.production = in.startShop("idemproxy.yaml", incidentConfig+routes, "3000", "8080", "9090")
	return in
}

// startShop starts a service and its proxy on the given documented ports, and sends the operations.
func (in *incident) startShop(file, config, servicePort, proxyPort, adminPort string) *shop {
	t := in.t
	s := &shop{
		proxyURL: in.substitute("http://127.0.0.1:" + proxyPort),
		attempts: map[string]int{}, hashes: map[string]string{}, search: workingSearch,
	}
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	in.ports[servicePort] = server.Listener.Addr().(*net.TCPAddr).Port
	if err := os.WriteFile(filepath.Join(in.dir, file), []byte(in.substitute(config)), 0o600); err != nil {
		t.Fatal(err)
	}
	command := fmt.Sprintf("env IDEMPROXY_SERVER_LISTEN=127.0.0.1:%s IDEMPROXY_ADMIN_LISTEN=127.0.0.1:%s idemproxy serve -c %s", proxyPort, adminPort, file)
	in.proxy = in.start(in.substitute(command), in.port(proxyPort))
	testenv.Eventually(t, "the proxy is ready", func() bool {
		return in.command(t.Context(), in.substitute("curl -fs http://127.0.0.1:"+adminPort+"/readyz")).Run() == nil
	})
	for _, op := range operations {
		s.send(t, op)
	}
	return s
}
