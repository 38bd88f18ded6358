package page

import (
	"fmt"
	"slices"
	"testing"
)

// unauthorized is the message that Chromium logs to the console for a 401 response.
const unauthorized = `network: Failed to load resource: the server responded with a status of 401 \(Unauthorized\)`

// sendAllOutcomes sends requests that produce every kind of outcome. It leaves one key in flight
// and two with an unknown outcome.
func sendAllOutcomes(t *testing.T, p *proxy, u *upstream) {
	t.Helper()
	sendTraffic(t, p, "a")
	p.mustSend(t, 400, "/api/payments", "", "{}")         // rejected: no key
	p.mustSend(t, 422, "/api/payments", "pay-a-0", "[1]") // rejected: key reused
	p.mustSend(t, 429, "/api/payments", "busy-1", "{}")   // the key is released
	p.mustSend(t, 502, "/api/payments", "drop-1", "{}")   // the request fails with an unknown outcome
	p.mustSend(t, 409, "/api/payments", "drop-1", "{}")
	p.mustSend(t, 502, "/api/orders/7", "drop-2", "{}")
	p.mustSend(t, 201, "/api/&lt;b&gt;/x", "seen-1", "{}")
	p.sendHanging(t, u, "/api/payments", "hang-1")
}

// sendTraffic sends a mix of requests: some are executed, some replayed, and some passed through.
// It includes name in each idempotency key.
func sendTraffic(t *testing.T, p *proxy, name string) {
	t.Helper()
	for i := range 20 {
		p.mustSend(t, 201, "/api/payments", fmt.Sprintf("pay-%s-%d", name, i), "{}")
		if i%3 == 0 {
			p.mustSend(t, 201, "/api/payments", fmt.Sprintf("pay-%s-%d", name, i), "{}")
			p.mustSend(t, 201, "/api/orders/1", "", "{}")
		}
	}
}

// payments is a JavaScript expression for the first route's card.
const payments = "document.querySelector('#routes article')"

// legendCell returns a JavaScript expression for a cell in the payments route's legend. Column 0 is
// the rate, and column 1 is the total.
func legendCell(row, column int) string {
	return fmt.Sprintf("%s.querySelectorAll('.legend tbody tr')[%d].querySelectorAll('td')[%d].innerText", payments, row, column)
}

func TestTrafficOverview(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitText("#keys-note", "No unknown outcomes.")
	b.waitText("#in-flight-note", "No requests in flight.")
	b.screenshot("empty")
	sendAllOutcomes(t, p, u)

	// Every outcome is plotted, and the plot updates.
	for row, outcome := range []string{"executed", "replayed", "passed_through", "rejected", "released", "failed"} {
		if outcome == "passed_through" {
			continue // this outcome occurs only on the orders route, which is checked below
		}
		b.until(legendCell(row, 1) + " !== '0'")
		b.until(fmt.Sprintf("%s.querySelector('polygon.%s') !== null", payments, outcome))
	}
	b.until("document.querySelectorAll('#routes article')[1].querySelector('polygon.passed_through') !== null")
	before := js[string](b, payments+".querySelector('polygon.executed').getAttribute('points')")
	total := js[string](b, legendCell(0, 1))
	sendTraffic(t, p, "b")
	b.until(legendCell(0, 1) + " !== " + quote(total))
	b.until(payments + ".querySelector('polygon.executed').getAttribute('points') !== " + quote(before))

	// In-flight and unknown keys are listed with relative times.
	b.waitRows(2)
	b.waitText("#keys-note", "2 outcomes are unknown.")
	b.waitText("#in-flight", "payments")
	b.waitText("#keys", "ago")
	b.waitText("#summary-unknown", "2")

	// Updates cause no noticeable layout shift, except that new unknown outcomes push down the
	// sections below them.
	if shift := js[float64](b, `new Promise((done) => {
		let sum = 0;
		const moved = (e, selector) => e.sources.some((s) => s.node === document.querySelector(selector));
		const listGrew = (e) => moved(e, "#unknown + *") && !moved(e, "#unknown");
		new PerformanceObserver((list) => { for (const e of list.getEntries()) if (!e.hadRecentInput && !listGrew(e)) sum += e.value; }).observe({type: "layout-shift", buffered: true});
		setTimeout(() => done(sum), 200);
	})`); shift > 0.02 {
		t.Errorf("got cumulative layout shift %v, want at most 0.02", shift)
	}

	// The effective settings are shown, explicit ones first.
	js[bool](b, "document.querySelectorAll('#routes details').forEach((d) => { d.open = true; }) || true")
	b.waitText("#routes .settings", "identity_header")
	b.waitText("#routes .settings", "X-Account")
	b.waitText("#routes details", "outcome")

	for _, answer := range []string{"at most once", "can run twice if", "may never run if", "replays go to"} {
		b.waitText("#routes .guarantee", answer)
	}
	if js[bool](b, "document.body.innerText.includes('idemproxy.yaml')") {
		t.Error("the page shows a file position")
	}

	// Route names are rendered as text, not as markup.
	if names := js[[]string](b, "[...document.querySelectorAll('#routes h3')].map((e) => e.textContent)"); !slices.Equal(names, []string{"payments", "orders", hostile}) {
		t.Errorf("got route names %q, want them unchanged", names)
	}
	if n := js[int](b, "document.querySelectorAll('main img, main b, main script').length"); n != 0 {
		t.Errorf("route names injected %d elements", n)
	}
	for _, width := range []int64{768, 1280, 375} {
		b.resize(width, 900)
	}
	b.screenshot("rules-375")
	js[bool](b, "document.querySelectorAll('#routes details').forEach((d) => { d.open = false; }) || true")
	for _, dark := range []bool{false, true} {
		b.setDarkMode(dark)
		for _, width := range []int64{375, 1280} {
			b.resize(width, 900)
			b.screenshot(fmt.Sprintf("traffic-%d-dark-%v", width, dark))
		}
	}
	for _, a := range b.nonGETRequests() {
		t.Errorf("got request %s, want only GET requests", a)
	}
}
