package page

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"

	"idemproxy/test/support/testenv"
)

// This file tests that an operator's ordinary slips release no key, and hide no failure.

type point struct{ X, Y float64 }

func (b *tab) centerOf(selector string) point {
	b.t.Helper()
	return js[point](b, "((r) => ({X: r.x + r.width / 2, Y: r.y + r.height / 2}))(document.querySelector("+quote(selector)+").getBoundingClientRect())")
}

// clickAt presses and releases the mouse button. The second click of a double-click has the count
// 2.
func (b *tab) clickAt(at point, count int64) {
	b.t.Helper()
	for _, kind := range []input.DispatchMouseEventType{input.DispatchMouseEventTypeMousePressed, input.DispatchMouseEventTypeMouseReleased} {
		callCDP(b, input.DispatchMouseEvent, input.DispatchMouseEventParams{Type: kind, X: at.X, Y: at.Y, Button: input.MouseButtonLeft, ClickCount: count})
	}
}

func (b *tab) tapAt(at point) {
	b.t.Helper()
	callCDP(b, input.DispatchTouchEvent, input.DispatchTouchEventParams{
		Type: input.DispatchTouchEventTypeTouchStart, TouchPoints: []*input.TouchPoint{{X: at.X, Y: at.Y}},
	})
	callCDP(b, input.DispatchTouchEvent, input.DispatchTouchEventParams{Type: input.DispatchTouchEventTypeTouchEnd, TouchPoints: []*input.TouchPoint{}})
}

// repeatEnter sends the event that a held Enter key repeats.
func (b *tab) repeatEnter() {
	b.t.Helper()
	callCDP(b, input.DispatchKeyEvent, input.DispatchKeyEventParams{
		Type: input.DispatchKeyEventTypeKeyDown, Key: "Enter", Code: "Enter", Text: "\r", WindowsVirtualKeyCode: 13, AutoRepeat: new(true),
	})
}

// stopTimers postpones the page's new timers of half a second or more until resume is called. Even
// on a slow machine, the steps in between then take less than half a second for the page.
func (b *tab) stopTimers() (resume func()) {
	b.t.Helper()
	js[bool](b, `{
		const original = setTimeout, postponed = [];
		window.setTimeout = (...args) => args[1] < 500 ? original(...args) : -postponed.push(args);
		window.resumeTimers = () => {
			window.setTimeout = original;
			for (const [run, delay] of postponed) if (delay < 4000) original(run, delay); // not a poll's watchdog
			return true;
		};
		true;
	}`)
	return func() { js[bool](b, "resumeTimers()") }
}

// placeUnderDialog moves the release button to where the dialog's button will appear, as scrolling
// and the window's width can, and returns that point.
func (b *tab) placeUnderDialog() point {
	b.t.Helper()
	b.click("#release")
	b.waitAccepts("#confirm-yes")
	b.until("document.getAnimations().length === 0")
	at := b.centerOf("#confirm-yes")
	b.click("#confirm-no")
	js[bool](b, fmt.Sprintf(`Boolean(Object.assign(document.querySelector("#release").style,
		{position: "fixed", left: "%fpx", top: "%fpx", translate: "-50%% -50%%"}))`, at.X, at.Y))
	return at
}

func TestDialogIgnoresSlips(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		isLate bool // the slip comes after the first half second
		slip   func(b *tab, at point)
	}{
		"double-click":      {slip: func(b *tab, at point) { b.clickAt(at, 2) }},
		"slow double-click": {isLate: true, slip: func(b *tab, at point) { b.clickAt(at, 2) }},
		"second click":      {slip: func(b *tab, at point) { b.clickAt(at, 1) }},
		"tap":               {slip: (*tab).tapAt},
		"key":               {slip: func(b *tab, _ point) { b.press("Tab"); b.press("Enter") }},
		"held key":          {isLate: true, slip: func(b *tab, _ point) { b.press("Tab"); b.repeatEnter() }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := openOutage(t, []string{"inv-1", "inv-2", "inv-3"}, nil)
			o.click("#all")
			at := o.placeUnderDialog()

			resume := o.stopTimers()
			o.clickAt(at, 1)
			if c.isLate {
				resume()
				o.waitAccepts("#confirm-yes")
			}
			c.slip(o.tab, at)
			if !c.isLate {
				resume()
			}
			o.waitPolls(1)
			o.wantOneChargeEach()
			if t.Failed() {
				return
			}

			// The slip has reached the button, which still works.
			o.until("document.activeElement.id === 'confirm-yes'")
			o.confirm()
			o.waitText("#resolved", "Released 3 keys.")
		})
	}
}

// holdDeclineScans makes the page's scans for declines last until they are stopped, as in a large
// store.
func (b *tab) holdDeclineScans() {
	b.t.Helper()
	js[bool](b, `{
		const fetchNow = fetch;
		window.fetch = (path, options) => !path.includes("status=4xx") ? fetchNow(path, options)
			: new Promise((_, fail) => options.signal.addEventListener("abort", fail));
		true;
	}`)
}

// openWithGreenBadge opens the page of a proxy that has executed a payment, and has no failures.
func openWithGreenBadge(t *testing.T) (*tab, *proxy, *upstream) {
	t.Helper()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.wantRetry(t, u, "pay-1", 201, 1)
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#errors-note", "0 declines as of")
	b.waitText("#health[data-tone=good]", "serving")
	js[bool](b, "document.querySelector('#load-errors').scrollIntoView({block: 'center'}), true")
	return b, p, u
}

func TestDoubleClickKeepsScanning(t *testing.T) {
	t.Parallel()
	for name, count := range map[string]int64{"double-click": 2, "second click": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, p, u := openWithGreenBadge(t)
			b.holdDeclineScans()
			resume := b.stopTimers()
			b.clickAt(b.centerOf("#load-errors"), 1)
			b.waitText("#load-errors", "Stop")
			b.clickAt(b.centerOf("#load-errors"), count)
			resume()

			p.failPayments(t, u, "crash", 2, 500)
			b.waitText("#health[data-tone=warn]", "serving, 2 unresolved")
		})
	}
}

func TestBadgeIsNotGreenWithoutScans(t *testing.T) {
	t.Parallel()
	b, _, _ := openWithGreenBadge(t)
	b.holdDeclineScans()
	b.click("#load-errors")
	b.waitAccepts("#load-errors")
	b.click("#load-errors")
	b.waitText("#errors-note", "The scan was stopped.")
	b.waitText("#health[data-tone=neutral]", "errors not scanned")

	b.waitAccepts("#load-errors")
	b.click("#load-errors")
	b.waitText("#health[data-tone=good]", "serving")
}

// Only the other instance has traffic, so only that one knows that the service is failing.
func TestBadgeIsNotGreenWithoutExecutions(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	s := setup{upstream: u.URL, routes: referenceRoutes, store: redisStore(t)}
	idle, busy := start(t, s), start(t, s)
	busy.wantRetry(t, u, "gateway-1", http.StatusBadGateway, 1)
	b := open(t, idle.control, "/#token="+token, "")
	b.waitRows(1)
	b.releaseAll(1)
	b.waitText("#verdict", "All clear")
	if js[bool](b, "document.querySelector('#health').dataset.tone === 'good'") {
		t.Fatalf("got a green %q from an instance without traffic", b.text("#health"))
	}
	b.waitText("#health", "no executions on this instance")
	b.waitText("#scope:not([hidden])", "cover only this instance")
	b.screenshot("idle-instance")
	b.resize(320, 568)

	idle.wantRetry(t, u, "gateway-1", http.StatusCreated, 2)
	b.waitText("#health[data-tone=good]", "serving")
}

func TestReleaseWarnsOfKeysWithoutReference(t *testing.T) {
	t.Parallel()
	const warning = "no reference, or an altered one"
	b := openWithReferences(t, "inv-1", "", longReference)
	b.click("#keys input")
	b.click("#release")
	if got := b.text("#confirm"); strings.Contains(got, warning) {
		t.Errorf("got %q for a key with a reference", got)
	}
	b.click("#confirm-no")

	b.click("#all")
	b.click("#release")
	if got := b.text("#confirm"); !strings.Contains(got, "2 keys have "+warning) || strings.Count(got, "No reference") != 1 {
		t.Errorf("got %q, want a warning of two keys, and a mark on one", got)
	}
	b.waitAccepts("#confirm-yes")
	b.checkAccessibility("no-reference")
	b.screenshot("no-reference")
}

func TestNoDataIsNotStale(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: routes})
	shim := testenv.NewShim(strings.TrimPrefix(p.control, "http://"))
	shim.LoseReplies("/api/status", 100)
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shim.Close)
	b := open(t, "http://"+shim.Addr(), "/#token="+token, networkError)
	b.waitText("#notices", "has not responded since")
	if got := b.text("#notices"); strings.Contains(got, "stale") {
		t.Errorf("got %q above an empty page", got)
	}
}
