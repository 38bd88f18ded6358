package page

import (
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/support/testenv"
)

// networkError matches the messages that Chromium logs for failed requests.
const networkError = `network: Failed to load resource: .*`

func (p *proxy) signal(t *testing.T, sig syscall.Signal) {
	t.Helper()
	if err := p.Cmd.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

// startWithUnknown starts a proxy on which the payment with each key has an unknown outcome.
func startWithUnknown(t *testing.T, keys ...string) (*proxy, *upstream) {
	t.Helper()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	for _, key := range keys {
		p.wantRetry(t, u, key, 502, 1)
	}
	return p, u
}

// A response is recorded only if it fits its Content-Type, and the operator has seen it.
func TestRecordNeedsConfirmation(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1")
	b := open(t, p.control, "/#token="+token, `security: .*inline style.*`) // from the XML parser's error document
	b.waitRows(1)
	b.fill("#key", "drop-1")
	b.click("#by-key button")
	b.waitState("unknown")
	b.click("#found summary")
	b.click("#record-status")
	b.press("Enter")
	b.waitPolls(1)
	p.wantRetry(t, u, "drop-1", 409, 1)
	b.waitText("#record .error", "The body is empty")

	const body = `{"id": "pay_é"}`
	for _, tt := range []struct{ mediaType, body, want string }{
		{"application/problem+json", `{"id": `, "not valid JSON"},
		{"text/xml; charset=utf-8", "<a><b></a>", "not well-formed XML"},
		{"json", body, "must be a media type"},
		{" ", body, "Enter the Content-Type"},
		{"text/plain; charset=iso-8859-1", body, "as UTF-8"},
	} {
		b.paste("#record-type", tt.mediaType)
		b.paste("#record-body", tt.body)
		b.click("#record button")
		b.waitText("#record .error", tt.want)
	}

	// The form survives polls. A second Enter cancels the confirmation.
	b.paste("#record-type", "application/json")
	b.waitPolls(2)
	b.press("Enter")
	b.waitText("#confirm[open] #confirm-response", "HTTP 201\nContent-Type: application/json\n\n"+body)
	b.checkAccessibility("confirm-record")
	b.press("Enter")
	b.until("!document.querySelector('#confirm').open")
	p.wantRetry(t, u, "drop-1", 409, 1)

	b.click("#record button")
	b.confirm()
	b.waitText("#found-result", "Recorded")
	r, err := http.NewRequest(http.MethodPost, p.url+"/api/payments/a", strings.NewReader(`{"ref": "drop-1"}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Idempotency-Key", "drop-1")
	r.Header.Set("X-Account", "acme-corporation")
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if got, _ := io.ReadAll(res.Body); string(got) != body || u.executed("drop-1") != 1 {
		t.Errorf("retry: got %q and %d executions, want %q and 1", got, u.executed("drop-1"), body)
	}
}

// A frozen proxy still accepts connections. The page doesn't wait for a poll to fail.
func TestFrozenProxy(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1")
	b := open(t, p.control, "/#token="+token, networkError)
	b.waitText("#health", "serving")
	b.waitRows(1)
	p.signal(t, syscall.SIGSTOP)
	b.waitText("#health[data-tone=bad]", "unreachable")
	b.waitText("#notices", "The data below is stale")
	b.waitText("#verdict", "can't be checked")
	b.screenshot("frozen")
	p.signal(t, syscall.SIGCONT)
	b.waitText("#health", "serving")
	p.wantRetry(t, u, "drop-1", 409, 1)
}

// The operator closes the dialog of a release that hangs, and that the proxy applies later.
func TestCancelHangingRelease(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1")
	b := open(t, p.control, "/#token="+token, networkError)
	b.waitRows(1)
	b.click("#keys input")
	b.click("#release")
	p.signal(t, syscall.SIGSTOP)
	b.confirm()
	b.screenshot("waiting")
	b.click("#confirm-no")
	b.waitText("#resolved", "The result is uncertain.")
	b.checkAccessibility("uncertain")

	p.signal(t, syscall.SIGCONT)
	b.waitText("#resolved", "next request will be executed.")
	b.waitRows(0)
	p.wantRetry(t, u, "drop-1", 201, 2)
}

// If the reply to a release is lost, the page reads the keys to find out what happened.
func TestLostReply(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"closed", "stalled"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, u := startWithUnknown(t, "drop-1", "drop-2")
			shim := testenv.StartShim(t, strings.TrimPrefix(p.control, "http://"))
			b := open(t, "http://"+shim.Addr(), "/#token="+token, networkError)
			b.waitRows(2)
			b.click("#all")
			b.click("#release")
			if name == "closed" {
				shim.LoseReplies("/api/keys/resolve", 100) // Chromium repeats the request on each idle connection
				b.confirm()
			} else {
				shim.LoseNextReply(true, "/api/keys/resolve")
				b.confirm()
				b.press("Escape")
			}

			b.waitText("#resolved", "The result was uncertain.")
			b.until("document.querySelector('#resolved').innerText.match(/now released/g)?.length === 2")
			b.screenshot("lost-reply")
			p.wantRetry(t, u, "drop-1", 201, 2)
			p.wantRetry(t, u, "drop-2", 201, 2)
		})
	}
}

// A release that the store may not have applied is uncertain too, until the key can be read.
func TestStoreFailsDuringRelease(t *testing.T) {
	t.Parallel()
	u, redis := newUpstream(t), testenv.StartRedis(t, "--appendonly", "yes", "--appendfsync", "always")
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes, store: `{type: redis, key_prefix: "idem:", redis: {url: "` + redis.URL() + `/0"}}`})
	p.wantRetry(t, u, "drop-1", 502, 1)
	b := open(t, p.control, "/#token="+token, networkError)
	b.waitRows(1)
	b.click("#keys input")
	b.click("#release")
	redis.Kill()
	b.confirm()
	b.waitText("#resolved", "The result is uncertain. The store is unavailable.")
	b.waitText("#resolved li", "can't be read yet")
	b.waitText("#keys-note", "Could not list keys.")

	redis.Restart()
	b.waitText("#resolved li", "unchanged so far")
	b.waitText("#keys-note", "1 outcome is unknown.")
	p.wantRetry(t, u, "drop-1", 409, 1)
	b.click("#release")
	b.confirm()
	b.waitText("#resolved [data-tone=good]", "Released 1 key.")
	b.waitText("#resolved [data-tone=warn]", "now released")
	p.wantRetry(t, u, "drop-1", 201, 2)
}

// The details of a key follow it through a release and a retry, and offer nothing for a success.
func TestPanelFollowsKey(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1")
	b := open(t, p.control, "/#token="+token, networkError)
	b.waitRows(1)
	b.click("#keys input")
	b.click("#details")
	b.waitText("#found", "Retries are rejected")
	b.click("#release")
	b.confirm()
	b.waitState("no entry")
	p.wantRetry(t, u, "drop-1", 201, 2)
	b.waitState("completed")
	b.screenshot("followed")
	if n := js[int](b, "document.querySelectorAll('#found button').length"); n != 0 {
		t.Errorf("got %d buttons for a success, want none", n)
	}
	p.wantRetry(t, u, "drop-1", 201, 2)

	p.Kill()
	b.waitText("#found .error", "may be out of date")
}

// Another operator releases keys while the confirmation is open, and their clients retry.
func TestReleaseChangedKeys(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		keys    []string
		changed int
		want    string
	}{
		"one":  {[]string{"drop-1"}, 1, "1 key had already changed."},
		"all":  {[]string{"drop-1", "drop-2"}, 2, "2 keys had already changed."},
		"some": {[]string{"drop-1", "drop-2"}, 1, "Check the current state below. Released 1 key."},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p, u := startWithUnknown(t, tt.keys...)
			b := open(t, p.control, "/#token="+token, networkError)
			b.waitRows(len(tt.keys))
			b.click("#all")
			b.click("#release")
			for _, key := range tt.keys[:tt.changed] {
				p.callAPI(t, http.MethodDelete, "/api/keys?reference="+key)
				p.wantRetry(t, u, key, 201, 2)
			}

			b.confirm()
			b.waitText("#resolved [data-tone=warn]", tt.want)
			b.waitText("#resolved li", "now completed with status 201")
			b.screenshot("changed")
			if strings.Contains(js[string](b, "document.body.textContent"), "Use DELETE") {
				t.Error("the page advises DELETE")
			}
			for _, key := range tt.keys {
				p.wantRetry(t, u, key, 201, 2)
			}
			b.click("#resolved button")
			b.until("document.querySelector('#resolved').innerText === ''")
		})
	}
}

func TestSuccessNamesKeys(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1", "drop-2", "drop-3")
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(3)
	b.click("#all")
	b.search("drop-3", "drop-3")
	b.click("#keys input")
	b.click("#release")
	b.confirm()
	b.waitText("#resolved", "drop-1")
	b.waitText("#resolved [data-tone=good]", "drop-2")
	b.screenshot("success")
	p.wantRetry(t, u, "drop-1", 201, 2)
	p.wantRetry(t, u, "drop-2", 201, 2)
	p.wantRetry(t, u, "drop-3", 409, 1)
}
