package page

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"
)

const referenceRoutes = `[{name: payments, path: "/api/payments/{rest...}", reference: {json: /ref}}]`

// loseResponse creates an unknown outcome for a request with the given details.
func (p *proxy) loseResponse(t *testing.T, key, path, requestID, reference string) {
	t.Helper()
	p.loseResponseOf(t, "acme-corporation", key, path, requestID, reference)
}

// loseResponseOf is like loseResponse, for the given client.
func (p *proxy) loseResponseOf(t *testing.T, account, key, path, requestID, reference string) {
	t.Helper()
	body, _ := json.Marshal(map[string]string{"ref": reference}) // cannot fail for this type
	r, err := http.NewRequest(http.MethodPost, p.url+path, strings.NewReader(string(body)))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("X-Request-Id", requestID)
	r.Header.Set("X-Account", account)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusBadGateway {
		t.Fatalf("%s: got status %d, want 502", key, res.StatusCode)
	}
}

// search searches the unknown outcomes and waits until the only row contains want.
func (b *tab) search(text, want string) {
	b.t.Helper()
	b.paste("#search", "matches nothing")
	b.waitRows(0)
	b.paste("#search", text)
	b.waitRows(1)
	b.waitText("#keys", want)
}

// The page shows the details of a request as text, and finds a key by each of them.
func TestRequestDetails(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.loseResponse(t, "drop-1", "/api/payments/cards?secret=hunter2", "req-7f3a", "ORDER-1001")
	p.loseResponse(t, "drop-2", "/api/payments/"+url.PathEscape(hostile), hostile, hostile)
	p.loseResponse(t, "drop-3", "/api/payments/long", "req-long", "\u202e\x1b[2J"+strings.Repeat("x", 1000))
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitRows(3)
	b.checkAccessibility("details")
	for _, text := range []string{"hunter2", "drop-", "\u202e", "\x1b"} {
		if strings.Contains(js[string](b, "document.body.textContent"), text) {
			t.Errorf("the page contains %q", text)
		}
	}

	b.search("order-1001", "POST /api/payments/cards")
	b.search("post /api/payments/cards", "req-7f3a")
	b.search("req-7f3a", "ORDER-1001")
	b.search(js[string](b, "document.querySelector('#keys .hash').textContent"), "ORDER-1001")
	b.until(`/\d\d:\d\d:\d\d/.test(document.querySelector('#keys .clock').textContent)`)
	b.search("req-long", "(truncated or altered)")
	b.search("<img", hostile)
	b.click("#keys input")
	b.click("#details")
	b.waitText("#found .request", hostile)
	if js[bool](b, "document.querySelector('#keys img, #found img') !== null") {
		t.Error("a request's details were interpreted as HTML")
	}
	b.checkAccessibility("details-found")
}

// The search finds a key that is neither among the oldest nor among the newest, which are all that
// the page keeps of a long list.
func TestSearchLongList(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.unknownOutcomes(t, 2000, "/api/payments/a", "gateway-old")
	p.loseResponse(t, "gateway-middle", "/api/payments/a", "req-1", "ORDER-1001")
	p.unknownOutcomes(t, 2000, "/api/payments/a", "gateway-new")
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitText("#keys-note", "4,001 outcomes are unknown.")
	b.search("ORDER-1001", "req-1")
	b.waitText("#keys-note", "4,001 outcomes are unknown.")

	b.click("#keys input")
	b.fill("#search", "/")
	b.waitRows(1000)
	b.until("!document.querySelector('#keys-note').textContent.includes('Still')")
	b.click("#all")
	b.waitText("#selection-note", "1,001 selected, including 1 not shown. Select at most 1,000")
	b.until("document.querySelector('#release').disabled")
}

// A key that is marked as executed, from the list or from its details, is never executed again.
func TestMarkExecuted(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.unknownOutcomes(t, 3, "/api/payments/a", "drop")
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitRows(3)
	b.click("#keys tr:first-child input")
	b.click("#details")
	b.waitState("unknown")
	b.click("#found > button:last-of-type")
	b.waitText("#confirm-request", "POST /api/payments/a")
	b.confirm()
	b.waitText("#found .description", "The request was executed")
	b.waitRows(2)
	b.click("#all")
	b.click("#executed")
	b.waitText("#confirm-title", "Mark 2 keys as executed?")
	b.confirm()
	b.waitText("#resolved", "Marked 2 keys as executed.")
	b.waitRows(0)
	for _, key := range []string{"drop-0", "drop-1", "drop-2"} {
		if status, _ := p.send(t, "/api/payments/a", key, "{}"); status != http.StatusConflict || u.executed(key) != 1 {
			t.Errorf("%s: got status %d and %d executions, want 409 and 1", key, status, u.executed(key))
		}
	}
}

// The page shows warnings when an upstream ignores the operation ID, and when a lookup keeps
// missing requests that succeeded.
func TestRecoveryWarnings(t *testing.T) {
	t.Parallel()
	u := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "[]") }))
	t.Cleanup(u.Close)
	p := start(t, setup{upstream: u.URL, routes: `[{name: payments, path: /payments, methods: [POST], reference: {json: /ref},
  on_unknown_outcome: reconcile, reconcile: {url: "/payments?ref={reference}", match: /ref}}, {name: orders, path: /orders, on_unknown_outcome: resend}]`})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	p.mustSend(t, 200, "/orders", "order-1", "{}")
	b.waitText("#notices", "unresolved instead of resent")
	for n := 0; !js[bool](b, "document.querySelector('#notices').innerText.includes('lookup has been failing')"); n++ {
		if n == 300 { // five checks take 50 seconds
			t.Fatal("the page does not warn about the lookup")
		}
		p.mustSend(t, 200, "/payments", fmt.Sprint("pay-", n), fmt.Sprintf(`{"ref": %d}`, n))
		time.Sleep(500 * time.Millisecond)
	}
	b.waitText("#notices", `route "payments"`)
	b.screenshot("reconcile")
}

// A resolution names the cause that the operator saw.
func TestResolutionNamesCause(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: `[{name: payments, path: /api/payments, missing_header: derive, key_from: [{json: /id}]}]`})
	p.mustSend(t, 502, "/api/payments", "drop-1", "{}")
	b := open(t, p.control, "/", unauthorized+`|.* 409 \(Conflict\)`)
	b.signIn()
	b.waitRows(1)
	b.click("#keys input")
	b.until(`document.querySelector('#keys tr').key.cause = "", true`) // as if it was listed before the cause was recorded
	b.click("#release")
	b.confirm()
	b.waitText("#resolved", "1 key had already changed.")
}
