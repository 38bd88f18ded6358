package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// Several clients send the same key and reference. The page says so, and records a response only
// for a named client.
func TestSharedReference(t *testing.T) {
	t.Parallel()
	var executions atomic.Int64
	u := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			return // the probe must pass
		}
		executions.Add(1)
		w.WriteHeader(http.StatusBadGateway)
	}))
	t.Cleanup(u.Close)
	p := start(t, setup{upstream: u.URL, routes: `[{name: payments, path: /pay, reference: {json: /ref},
  identity: {from: [{header: X-Account}], on_missing: anonymous}}]`})
	p.loseResponseOf(t, "acme", "order-7", "/pay", "req-acme", "inv-7")
	p.loseResponseOf(t, "", "order-7", "/pay", "req-stranger", "inv-7")
	p.loseResponseOf(t, "acme", "order-8", "/pay", "req-other", "inv-8")
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(3)
	b.until("document.querySelectorAll('#keys .shared:not(:empty)').length === 2")
	b.search("req-stranger", "Another key has this reference") // even if that key is not shown
	b.click("#keys input")
	b.click("#release")
	b.until("document.querySelector('#confirm-shared').checkVisibility()")
	b.until("!document.querySelector('#confirm-hidden').checkVisibility()")
	b.checkAccessibility("shared")
	b.click("#confirm-no")

	for _, button := range []string{"#details", "#by-hash button", "#by-key button"} {
		js[bool](b, "document.querySelector('#found').replaceChildren() || true")
		b.fill("#key", "order-7") // without a client
		b.click(button)
		b.waitText("#found", "req-stranger")
		b.waitText("#found", "JWTs or fingerprints, mark it as executed")
		if js[bool](b, "document.querySelector('#record') !== null") {
			t.Errorf("%s offers to record a response for an unnamed client", button)
		}
	}
	b.lookUp("order-7", "acme")
	b.waitText("#found", "req-acme")
	b.click("#found summary")
	b.waitText("#record", "First check in your service")
	b.fill("#record-body", "{}")
	b.click("#record button")
	b.confirm()
	b.waitState("completed")
	b.click("#details") // the stranger's key is still held
	b.waitState("unknown")
	if n := executions.Load(); n != 3 {
		t.Errorf("got %d executions, want 3", n)
	}

	// The mark outlasts the resolved twin. A new key shows that another scan has finished.
	p.loseResponseOf(t, "acme", "order-9", "/pay", "req-later", "inv-9")
	b.search("req-later", "inv-9")
	b.search("req-stranger", "Another key has this reference")
}

// The record form never belongs to another client than the one in the lookup form.
func TestStaleLookup(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: `[{name: payments, path: /pay, identity_header: X-Account}]`})
	for _, account := range []string{"acme", "other"} {
		p.loseResponseOf(t, account, "gateway-"+account, "/pay", "req-"+account, "")
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(2)
	b.lookUp("gateway-acme", "acme")
	b.waitText("#found", "req-acme")
	b.fill("#identity input", "other")
	b.until("document.querySelector('#found').children.length === 0")

	// The next lookup's response is held back until deliver is called.
	js[bool](b, `(() => {
		const { json } = Response.prototype;
		Response.prototype.json = async function () {
			const body = await json.call(this);
			if (this.url.endsWith("/api/lookup") && !window.deliver) await new Promise((done) => { window.deliver = done; });
			return body;
		};
		return true;
	})()`)
	b.lookUp("gateway-acme", "acme")
	b.until("window.deliver !== undefined")
	b.lookUp("gateway-other", "other")
	b.waitText("#found", "req-other")
	js[bool](b, "deliver(), new Promise((done) => setTimeout(done, 0, true))")
	b.waitText("#found", "req-other")
}

func TestRecordWithoutIdentity(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: referenceRoutes})
	p.loseResponse(t, "drop-1", "/api/payments/a", "req", "ORDER-1")
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(1)
	b.fill("#key", "drop-1")
	b.click("#by-key button")
	b.waitState("unknown")
	b.click("#found summary")
	b.waitText("#record", "anyone who repeats the request with this key can receive the response")
}

// A selected key stays selected until it is resolved, and the confirmation lists it even if a
// search hides it.
func TestSelectionSurvivesSearch(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	for i := range 4 {
		p.loseResponse(t, fmt.Sprint("drop-", i), "/api/payments/a", "req", fmt.Sprint("ORDER-", i))
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(4)
	b.click("#all")
	b.click("#clear")
	for _, reference := range []string{"ORDER-0", "ORDER-1", "ORDER-2"} {
		b.search(reference, reference)
		b.click("#keys input")
	}
	b.waitText("#selection-note", "3 selected, including 2 not shown.")
	b.click("#executed")
	b.waitText("#confirm-hidden:not([hidden])", "hide 2 selected keys")
	b.waitText("#confirm-text", "JWTs or fingerprints, mark the key as executed")
	b.click("#confirm-no")
	// Another operator removes the third key.
	p.callAPI(t, http.MethodDelete, "/api/keys/"+js[string](b, "document.querySelector('#keys .hash').textContent"))
	b.waitText("#release", "Release 2 keys…")
	b.click("#release")
	b.waitText("#confirm-hidden:not([hidden])", "hide 2 selected keys")
	b.waitText("#confirm-request", "ORDER-0")
	b.waitText("#confirm-request", "ORDER-1")
	b.confirm()
	b.waitText("#resolved", "Released 2 keys.")
	b.until("document.querySelector('#release').disabled")
	for key, want := range map[string]int{"drop-0": 2, "drop-1": 2, "drop-3": 1} {
		if p.send(t, "/api/payments/a", key, "{}"); u.executed(key) != want {
			t.Errorf("%s: got %d executions, want %d", key, u.executed(key), want)
		}
	}
}

// With 200 held keys and three traffic warnings, the first screen shows the keys' number, and no
// warning.
func TestFactsBeforeGuesses(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: `[{name: payments, path: /payments, identity_header: X-Account, reference: {json: /ref}},
  {name: orders, path: /orders, identity_header: X-User, scope_by_route: true}, {name: carts, path: /carts, header_name: X-Key, scope_by_route: true}]`})
	p.mustSend(t, 400, "/orders", "key", "") // missing_identity
	p.mustSend(t, 201, "/other", "key", "")  // unmatched_key
	p.mustSend(t, 400, "/carts", "key", "")  // similar_header
	for i := range 200 {
		p.loseResponse(t, fmt.Sprint("gateway-", i), "/payments", fmt.Sprint("req-", i), fmt.Sprintf("d0b8a6c4-90de-4bd8-a60b-%012d", max(i, 1)))
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(200)
	b.waitText("#summary > :first-child", "200")
	b.waitText("#unknown", "keys list --failed --csv")
	b.until("document.querySelector('#warnings').children.length === 3")
	for name, size := range map[string][2]int64{"phone": {375, 667}, "laptop": {1366, 768}} {
		b.resize(size[0], size[1])
		b.until("document.querySelector('#summary-unknown').getBoundingClientRect().bottom < innerHeight")
		b.until("document.querySelector('#warnings').offsetTop > document.querySelector('#unknown').offsetTop")
		b.until("[...document.querySelectorAll('#keys .reference')].every((e) => e.scrollWidth <= e.clientWidth)")
		b.screenshot(name)
	}
}

// Space after signing in scrolls the page instead of signing out.
func TestSpaceAfterSignIn(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.until("document.querySelector('#token').value === ''") // the focus has moved
	b.typeText(" ")
	b.until("scrollY > 0 && sessionStorage.length === 1")
}
