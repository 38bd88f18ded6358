package page

import (
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// unknownOutcomes creates n unknown outcomes by sending concurrent requests to path. Each key
// starts with kind, which selects how the upstream fails.
func (p *proxy) unknownOutcomes(t *testing.T, n int, path, kind string) {
	t.Helper()
	var all sync.WaitGroup
	for first := range 8 {
		all.Go(func() {
			for i := first; i < n; i += 8 {
				if status, _ := p.send(t, path, fmt.Sprint(kind, "-", i), "{}"); status != 502 {
					t.Errorf("%s-%d: got status %d, want 502", kind, i, status)
				}
			}
		})
	}
	all.Wait()
}

// waitRows waits until n unknown outcomes are listed.
func (b *tab) waitRows(n int) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.querySelectorAll('#keys tr').length === %d", n))
}

// tabTo presses Tab until the element with the given ID has the focus.
func (b *tab) tabTo(id string) {
	b.t.Helper()
	for range 30 {
		b.press("Tab")
		if js[string](b, "document.activeElement.id") == id {
			return
		}
	}
	b.t.Fatalf("Tab never reaches #%s", id)
}

// TestManyUnknownOutcomes filters 1,000 unknown outcomes and frees 600 of them, using only the
// keyboard.
func TestManyUnknownOutcomes(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	p.mustSend(t, 502, "/api/orders/1", "drop-first", "{}")
	p.unknownOutcomes(t, 600, "/api/payments", "gateway")
	p.unknownOutcomes(t, 399, "/api/orders/1", "drop")
	b.signIn()
	b.waitRows(1000)
	b.waitText("#keys-note", "1,000 outcomes are unknown.")
	b.waitText("#totals", "payments: 600 gateway")
	b.waitText("#keys tr:first-child", "orders") // the oldest key is listed first
	b.screenshot("many")

	b.tabTo("filter-cause")
	b.typeText("g")
	b.waitRows(600)
	b.tabTo("all")
	b.typeText(" ")
	b.waitText("#release", "Release 600 keys…")
	b.screenshot("many-chosen")
	b.tabTo("release")
	b.press("Enter")
	b.waitText("#confirm-title", "Release 600 keys?")
	b.until("document.activeElement.id === 'confirm-no'") // Cancel has the initial focus
	b.press("Tab")
	b.waitAccepts("#confirm-yes")
	b.press("Enter")
	b.waitText("#resolved", "Released 600 keys. Their next requests will be executed.")
	b.waitRows(0) // the filter remains active
	b.waitText("#keys-note", "400 outcomes are unknown.")
	p.mustSend(t, 201, "/api/payments", "gateway-7", "{}")
	p.mustSend(t, 409, "/api/orders/1", "drop-7", "{}")
	if freed, kept := u.executed("gateway-7"), u.executed("drop-7"); freed != 2 || kept != 1 {
		t.Errorf("got %d and %d executions, want 2 and 1", freed, kept)
	}
}

// TestRecordResponse resolves an unknown outcome by recording a response, using only the keyboard.
func TestRecordResponse(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	p.mustSend(t, 502, "/api/orders/1", "drop-1", "{}")
	// the list is sorted by claim time, which has millisecond resolution
	time.Sleep(2 * time.Millisecond)
	p.mustSend(t, 502, "/api/orders/1", "drop-2", "{}")
	b.signIn()
	b.waitRows(2)
	b.tabTo("all")
	b.tabTo("") // the next tab stop is the list of keys, whose focused element has no ID
	b.press("ArrowDown")
	b.typeText(" ")
	b.waitText("#release", "Release 1 key…")
	b.until("document.querySelectorAll('#keys tr:last-child input:checked').length === 1")
	js[bool](b, "document.querySelector('#all').focus() || true")
	b.tabTo("release")
	b.press("Enter")
	b.until("document.querySelector('#confirm').open")
	b.checkAccessibility("confirm")
	b.press("Escape")
	js[bool](b, "document.querySelector('#all').focus() || true")
	b.tabTo("details")
	b.press("Enter")
	b.waitState("unknown")
	b.until("document.activeElement.id === 'found'")
	js[bool](b, "document.querySelector('#key-route').focus() || true")
	b.typeText("o") // orders
	b.tabTo("key")
	b.typeText("drop-2")
	b.press("Enter")
	b.waitText("#found", "Executed: record the response")
	b.tabTo("hash")
	b.press("Tab")
	b.press("Tab")
	b.press("Tab")
	b.press("Enter")
	b.tabTo("record-status")
	b.fill("#record-status", "999")
	b.press("Enter")
	b.waitText("#record .error", "status")
	b.fill("#record-status", "201")
	b.tabTo("record-body")
	b.typeText(`{"charge": "é"}`)
	b.checkAccessibility("record")
	b.press("Tab")
	b.press("Enter")
	b.until("document.activeElement.id === 'confirm-no'")
	b.press("Tab")
	b.waitAccepts("#confirm-yes")
	b.press("Enter")
	b.waitText("#found-result", "Recorded")
	b.waitState("completed")
	b.waitRows(1)
	if status, replayed := p.send(t, "/api/orders/1", "drop-2", "{}"); status != 201 || !replayed || u.executed("drop-2") != 1 {
		t.Errorf("retry: got status %d, replayed %v, %d executions, want 201, true, 1", status, replayed, u.executed("drop-2"))
	}
}

// axe is the path of the axe-core accessibility checker, which scripts/test.sh installs.
const axe = "../../../.cache/pages/node_modules/axe-core/axe.min.js"

// checkAccessibility runs axe-core on the current page at mobile and desktop widths, in both light
// and dark mode.
func (b *tab) checkAccessibility(name string) {
	b.t.Helper()
	script, err := os.ReadFile(axe)
	if err != nil && !testenv.InCI() {
		b.t.Logf("skipping the axe-core check: %v", err)
		return
	} else if err != nil {
		b.t.Fatal(err)
	}
	js[bool](b, string(script)+"; true")
	for _, dark := range []bool{true, false} {
		b.setDarkMode(dark)
		for _, width := range []int64{375, 1280} {
			b.resize(width, 900)
			found := js[string](b, `axe.run().then((r) => JSON.stringify(r.violations.map((v) => [v.id, v.help, v.nodes.length, v.nodes[0].html, v.nodes[0].failureSummary])))`)
			var violations [][]any
			if err := json.Unmarshal([]byte(found), &violations); err != nil {
				b.t.Fatal(err)
			}
			for _, v := range violations {
				b.t.Errorf("%s, width %d, dark %v: %v", name, width, dark, v)
			}
			b.screenshot(fmt.Sprintf("%s-%d-dark-%v", name, width, dark))
		}
	}
}
