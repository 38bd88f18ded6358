package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

// waitState waits until the lookup result shows the given key state.
func (b *tab) waitState(state string) {
	b.t.Helper()
	b.waitText("#found .pill", state)
}

// A key can be looked up by its hash. Freeing a key with an unknown outcome
// requires the control token. Once the key is freed, the next request is executed exactly once.
func TestLookUpAndFree(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized+`|network: Failed to load resource: the server responded with a status of 400 \(Bad Request\)`)
	p.mustSend(t, 502, "/api/payments", "drop-9", "{}")
	p.mustSend(t, 409, "/api/payments", "drop-9", "{}")
	b.signIn()
	b.waitRows(1)
	hash := js[string](b, "document.querySelector('#keys .hash').textContent")

	b.fill("#hash", strings.Repeat("A", 43))
	b.click("#by-hash button")
	b.waitState("no entry")
	b.fill("#hash", strings.Repeat("x", 42))
	b.click("#by-hash button")
	b.waitText("#found .error", "invalid key_hash")
	b.fill("#hash", hash)
	b.click("#by-hash button")
	b.waitState("unknown")
	b.resize(375, 812)
	b.screenshot("found-375")
	b.resize(1280, 900)

	// Canceling the dialog changes nothing.
	b.click("#found button.danger")
	b.until("document.querySelector('#confirm').open")
	b.screenshot("free")
	b.resize(375, 812)
	b.screenshot("free-375")
	b.resize(1280, 900)
	b.press("Escape")
	b.until("!document.querySelector('#confirm').open && document.activeElement === document.querySelector('#found button.danger')")
	if got := b.nonGETRequests(); len(got) > 0 {
		t.Errorf("got requests %v, want only read-only requests", got)
	}

	// After the token is rotated, the page prompts for the new token and rejects an incorrect one.
	p.setToken(t, "another-"+token)
	b.until("!document.querySelector('#signin').hidden")
	b.waitText("#token-error", "The token was rejected")
	b.fill("#token", "wrong-"+token)
	b.click("#token-form button")
	b.until("document.querySelector('#token').getAttribute('aria-invalid') === 'true' && document.activeElement.id === 'token'")
	b.screenshot("wrong-token")
	if n := u.executed("drop-9"); n != 1 {
		t.Fatalf("got %d executions, want 1", n)
	}
	b.fill("#token", "another-"+token)
	b.click("#token-form button")
	b.until("!document.querySelector('#open').hidden")
	if strings.Contains(js[string](b, "document.body.textContent"), "The token was rejected") {
		t.Error("the page still says that the token was rejected")
	}

	b.waitState("unknown") // the lookup result is still shown after signing in again
	b.click("#found button.danger")
	b.confirm()
	b.waitText("#found-result", "Released 1 key")
	b.waitState("no entry")
	b.waitRows(0)
	b.screenshot("freed")
	p.mustSend(t, 201, "/api/payments", "drop-9", "{}")
	if status, replayed := p.send(t, "/api/payments", "drop-9", "{}"); status != 201 || !replayed {
		t.Errorf("retry: got status %d, replayed %v, want a replayed 201", status, replayed)
	}
	if n := u.executed("drop-9"); n != 2 {
		t.Errorf("got %d executions, want 2", n)
	}
	if got := b.nonGETRequests(); !slices.Contains(got, "POST /api/keys/resolve") {
		t.Errorf("got requests %v, want POST /api/keys/resolve among them", got)
	}
}

// Freeing an in-flight key shows a warning first. In read-only mode, the page does not offer to
// free keys.
func TestFreeInFlightAndReadOnly(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	for i := range 1100 { // enough keys to fill more than one page of API results
		p.mustSend(t, 201, "/api/payments", fmt.Sprint("pay-", i), "{}")
	}
	p.sendHanging(t, u, "/api/orders/9", "hang-9")
	// Until the next scan, the list may still show one of the payments.
	b.until("[...document.querySelectorAll('#in-flight li > strong')].map((route) => route.textContent).join() === 'orders'")
	b.click("#in-flight button")
	b.until("document.querySelector('#hash').value !== ''")
	b.waitState("in flight")
	b.click("#found button.danger")
	b.waitText("#confirm-text", "twice")
	b.click("#confirm-no")
	b.until("!document.querySelector('#confirm').open")
	if got := b.nonGETRequests(); len(got) > 0 {
		t.Errorf("got requests %v, want only read-only requests", got)
	}

	p = start(t, setup{upstream: u.URL, routes: routes, readOnly: true})
	b = open(t, p.control, "/", "")
	p.mustSend(t, 502, "/api/orders/1", "drop-8", "{}")
	b.waitText("#notices", "read-only")
	b.waitRows(1)
	b.click("#keys input")
	b.click("#details")
	b.waitState("unknown")
	b.waitText("#found", "control.token_file")
	if n := js[int](b, "document.querySelectorAll('#found button').length"); n != 0 {
		t.Errorf("got %d buttons, want none", n)
	}
	b.screenshot("read-only")
}

// A page from another origin cannot free keys, read responses, or frame the control page, even if
// it runs in the same browser and knows the token.
func TestCrossOriginRequestsAreBlocked(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	for _, withToken := range []bool{true, false} {
		p := start(t, setup{upstream: u.URL, routes: routes, readOnly: !withToken})
		key := fmt.Sprintf("drop-%v", withToken)
		p.mustSend(t, 502, "/api/orders/7", key, "{}")
		owner := open(t, p.control, "/", unauthorized)
		if withToken {
			owner.signIn()
		}
		owner.waitRows(1)
		hash := js[string](owner, "document.querySelector('#keys .hash').textContent")

		evil := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/html")
			fmt.Fprintf(w, `<link rel=icon href=data:,><iframe name=into></iframe><iframe id=framed src="%[1]s/"></iframe>
<form target=into method=post action="%[1]s/api/keys/resolve"><input name=force value=1></form>
<form target=into method=get action="%[1]s/api/keys/%[2]s"></form>`, p.control, hash)
		}))
		t.Cleanup(evil.Close)
		// Without a token, the attacker's page is on the same site as the control page but has a
		// different origin. With a token, it is on a different site.
		from := evil.URL
		if withToken {
			from = strings.Replace(from, "127.0.0.1", "localhost", 1)
		}
		b := openUnrestricted(t, from)
		b.until("document.readyState === 'complete'")
		js[bool](b, `(async () => {
			for (const form of document.forms) await new Promise((done) => {
				document.querySelector("[name=into]").onload = done;
				form.submit();
			});
			return true;
		})()`)
		tries := js[[]string](b, fmt.Sprintf(`(async () => {
			const readable = [];
			for (const options of [
				{method: "POST", credentials: "include"},
				{method: "POST", credentials: "include", mode: "no-cors"},
				{method: "POST", headers: {Authorization: "Bearer %[3]s"}},
				{method: "DELETE", credentials: "include"},
				{method: "GET", credentials: "include"},
			]) for (const path of ["/api/keys/resolve", "/api/keys/%[2]s", "/api/status", "/drain"]) {
				try {
					const response = await fetch("%[1]s" + path, options);
					if (response.type !== "opaque") readable.push(options.method + " " + path + " " + response.status);
				} catch { /* blocked, as expected */ }
			}
			return readable;
		})()`, p.control, hash, token))
		for _, request := range tries {
			t.Errorf("another origin can read the response to %s", request)
		}
		b.screenshot(fmt.Sprintf("another-origin-%v", withToken))

		p.mustSend(t, 409, "/api/orders/7", key, "{}") // the key's outcome is still unknown
		if n := u.executed(key); n != 1 {
			t.Errorf("got %d executions, want 1", n)
		}
		if log := p.Log.String(); strings.Contains(log, "draining") || strings.Contains(log, "operator changed keys") {
			t.Errorf("the log shows that another origin changed state:\n%s", log)
		}
	}
}
