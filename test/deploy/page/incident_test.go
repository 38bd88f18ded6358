package page

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"idemproxy/test/support/testenv"
)

// lookUp looks up a key of the first route by its value and account.
func (b *tab) lookUp(key, account string) {
	b.t.Helper()
	b.fill("#key", key)
	b.fill("#identity [name=X-Account]", account)
	b.click("#by-key button")
}

func TestLookUpByKey(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, readOnly: true, routes: `[{name: payments, path: /pay,
  identity_header: X-Account, missing_header: derive, key_from: [{query: id}]}]`})
	p.mustSend(t, 502, "/pay", "drop-secret", "{}")
	b := open(t, p.control, "/", "")
	b.waitRows(1)
	b.lookUp("drop-secret", "other")
	b.waitText("#found", "does not prove")
	b.lookUp("drop-secret", "acme-corporation")
	b.waitText("#found", "Is this the key you mean?")
	b.click("#found button")
	b.waitState("unknown")

	p.mustSend(t, 201, "/pay?id=drop-secret", "", "{}")
	b.lookUp("drop-secret", "acme-corporation")
	b.waitText("#found", "several keys")
	b.checkAccessibility("several")
	b.click("#found button:last-child")
	b.waitState("completed")
	if text := fmt.Sprint(b.nonGETRequests(), p.Log.String()); strings.Contains(text, "drop-secret") || strings.Contains(text, "acme-corporation") {
		t.Errorf("a URL or the log contains the key or identity:\n%s", text)
	}
}

// A page that is opened after an incident shows its traffic, and many of its keys on one screen.
func TestOpenAfterIncident(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: referenceRoutes})
	for i := range 50 {
		p.loseResponse(t, fmt.Sprint("drop-", i), "/api/payments/cards", fmt.Sprint("req-", i), fmt.Sprint("ORDER-", 1000+i))
	}
	b := open(t, p.control, "/#token="+token, "")
	b.until(`fetch("/api/traffic", {headers: {Authorization: "Bearer " + sessionStorage.token}}).then((r) => r.json())
		.then(({samples}) => samples.reduce((n, s) => n + (s.routes.payments?.failed ?? 0), 0) === 50)`)
	b.navigateBy("location.reload()") // the whole incident is now in the past
	b.waitRows(50)
	b.until("document.querySelector('polygon.failed') !== null")
	b.waitText("#upstream-note", "failed")
	if n := js[float64](b, "document.querySelector('#key-table').clientHeight / document.querySelector('#keys tr').offsetHeight"); n < 20 {
		t.Errorf("%.0f rows are visible, want at least 20", n)
	}
	b.click("#keys tr:first-child .reference")
	b.waitText("#release", "Release 1 key…")
	b.checkAccessibility("incident")
}

// The number of routes does not push the unknown outcomes down the page.
func TestManyRoutes(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	var many string
	for i := range 13 {
		many += fmt.Sprintf("\n  - {name: route-%d, path: /api/%d, identity_header: X-Account}", i, i)
	}
	p := start(t, setup{upstream: u.URL, routes: many})
	p.unknownOutcomes(t, 3, "/api/12", "drop")
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitRows(3)
	for _, width := range []int64{1280, 375} {
		b.resize(width, 900)
		top := js[float64](b, "document.querySelector('#unknown').getBoundingClientRect().top + scrollY")
		t.Logf("width %d: the unknown outcomes begin at %.0f px", width, top)
		if top > 1000 {
			t.Errorf("width %d: got an offset of %.0f px, want at most 1000", width, top)
		}
	}
}

func TestUpstreamState(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes, readOnly: true})
	b := open(t, p.control, "/", "")
	b.waitText("#upstream-url", u.URL)
	b.waitText("#upstream-state", "no executions yet")
	p.mustSend(t, 201, "/api/payments", "pay-1", "{}")
	b.waitText("#upstream-state", "responding")
	b.waitText("#upstream-note", "It has executed 1 guarded request.") // once the request is no longer recent
	b.waitText("#upstream-state", " ago")
	u.Close()
	p.mustSend(t, 502, "/api/payments", "pay-2", "{}")
	b.until("/unreachable|down/.test(document.querySelector('#upstream-state').textContent)")
}

// A link from another origin signs in. The token survives a reload, but not a sign-out or a
// rejection.
func TestTokenLifetime(t *testing.T) {
	t.Parallel()
	const signedOut = "document.querySelector('#signin')?.hidden === false && sessionStorage.length === 0"
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := openUnrestricted(t, u.URL)
	b.navigateBy("location.href = " + quote(p.control+"/#token="+token))
	b.waitText("#health", "serving")
	b.until("location.hash === '' && document.cookie === '' && localStorage.length === 0")
	b.navigateBy("location.reload()")
	b.waitText("#health", "serving")
	b.navigateBy("document.querySelector('#lock').click()")
	b.until(signedOut)
	js[string](b, "location.hash = 'token=wrong-€'")
	b.waitText("#token-error", "rejected")
	b.until(signedOut)
}

// navigateBy runs a script and waits until another document has loaded.
func (b *tab) navigateBy(script string) {
	b.t.Helper()
	js[bool](b, "setTimeout(() => { "+script+" }), window.isOld = true")
	testenv.Eventually(b.t, script, func() bool {
		loaded, err := chromedp.Run(b.context, chromedp.Evaluate[bool]("!window.isOld && document.readyState === 'complete'"))
		return err == nil && loaded // evaluation can fail during a navigation
	})
}

func TestFormatDuration(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: routes, readOnly: true})
	got := js[string](open(t, p.control, "/", ""), `import("/format.js").then((m) => [-1, 45, 303, 3599.7, 86340, 216000, 2591763].map(m.formatDuration).join(" "))`)
	if want := "0s 45s 5m3s 1h 23h59m 2d12h 30d"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
