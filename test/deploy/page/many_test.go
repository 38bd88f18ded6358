package page

import (
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"testing"

	"idemproxy/test/testenv"
)

// unknownOutcomes leaves n unknown outcomes of requests that are sent at the same time.
func (p *proxy) unknownOutcomes(t *testing.T, n int, path, kind string) {
	t.Helper()
	var all sync.WaitGroup
	for first := range 8 {
		all.Go(func() {
			for i := first; i < n; i += 8 {
				if status, _ := p.send(t, path, fmt.Sprint(kind, "-", i), "{}"); status != 502 {
					t.Errorf("%s-%d: %d, want 502", kind, i, status)
				}
			}
		})
	}
	all.Wait()
}

// rows waits until so many unknown outcomes are listed.
func (b *tab) rows(n int) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.querySelectorAll('#keys li').length === %d", n))
}

// tabTo presses Tab until an element has the focus.
func (b *tab) tabTo(id string) {
	b.t.Helper()
	for range 30 {
		b.key("Tab")
		if js[string](b, "document.activeElement.id") == id {
			return
		}
	}
	b.t.Fatalf("Tab does not lead to %s", id)
}

// TestManyUnknownOutcomes settles a thousand after an incident, by keyboard alone.
func TestManyUnknownOutcomes(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", refused)
	p.sends(t, 502, "/api/orders/1", "drop-first", "{}")
	p.unknownOutcomes(t, 600, "/api/payments", "gateway")
	p.unknownOutcomes(t, 399, "/api/orders/1", "drop")
	b.signIn()
	b.rows(1000)
	b.says("#keys-note", "1,000 outcomes are unknown.")
	b.says("#sums", "payments: 600 gateway")
	b.says("#keys li:first-child", "orders") // the oldest
	b.shot("many")

	b.tabTo("of-cause")
	b.keys("g")
	b.rows(600)
	b.tabTo("all")
	b.keys(" ")
	b.says("#free", "Free 600 keys…")
	b.shot("many-chosen")
	b.tabTo("free")
	b.key("Enter")
	b.says("#question-title", "Free 600 keys?")
	b.until("document.activeElement.id === 'question-no'") // the harmless one
	b.key("Tab")
	b.key("Enter")
	b.says("#settled", "Freed 600 keys: their next requests are executed.")
	b.rows(0) // the filter stays
	b.says("#keys-note", "400 outcomes are unknown.")
	p.sends(t, 201, "/api/payments", "gateway-7", "{}")
	p.sends(t, 409, "/api/orders/1", "drop-7", "{}")
	if freed, kept := u.executed("gateway-7"), u.executed("drop-7"); freed != 2 || kept != 1 {
		t.Errorf("executed %d and %d times, want 2 and 1", freed, kept)
	}
}

// TestRecordResponse records what the service did, by keyboard alone.
func TestRecordResponse(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", refused+`|network: Failed to load resource: the server responded with a status of 400 \(Bad Request\)`)
	p.sends(t, 502, "/api/orders/1", "drop-1", "{}")
	p.sends(t, 502, "/api/orders/1", "drop-2", "{}")
	b.signIn()
	b.rows(2)
	b.tabTo("all")
	b.tabTo("") // the list is one stop
	b.key("ArrowDown")
	b.keys(" ")
	b.says("#free", "Free 1 key…")
	b.until("document.querySelectorAll('#keys li:last-child input:checked').length === 1")
	js[bool](b, "document.querySelector('#all').focus() || true")
	b.tabTo("free")
	b.key("Enter")
	b.until("document.querySelector('#question').open")
	b.accessible("question")
	b.key("Escape")
	js[bool](b, "document.querySelector('#all').focus() || true")
	b.tabTo("look")
	b.key("Enter")
	b.found("unknown")
	b.until("document.activeElement.id === 'found'")
	b.key("Tab")
	b.key("Tab")
	b.key("Enter")
	b.tabTo("record-status")
	b.types("#record-status", "999")
	b.key("Enter")
	b.says("#record .error", "status")
	b.types("#record-status", "201")
	b.tabTo("record-body")
	b.keys(`{"charge": "é"}`)
	b.accessible("record")
	b.key("Tab")
	b.key("Enter")
	b.says("#found .done", "Recorded")
	b.found("completed")
	b.rows(1)
	if status, replayed := p.send(t, "/api/orders/1", "drop-2", "{}"); status != 201 || !replayed || u.executed("drop-2") != 1 {
		t.Errorf("the retry: %d, replayed %v, executed %d times", status, replayed, u.executed("drop-2"))
	}
}

// axe is installed by scripts/test.sh.
const axe = "../../../.cache/pages/node_modules/axe-core/axe.min.js"

// accessible runs axe-core on the page as it is, wide and narrow, light and dark.
func (b *tab) accessible(name string) {
	b.t.Helper()
	script, err := os.ReadFile(axe)
	if err != nil && !testenv.InCI() {
		b.t.Logf("NOT CHECKED with axe-core: %v", err)
		return
	} else if err != nil {
		b.t.Fatal(err)
	}
	js[bool](b, string(script)+"; true")
	for _, dark := range []bool{true, false} {
		b.dark(dark)
		for _, width := range []int64{375, 1280} {
			b.sized(width, 900)
			found := js[string](b, `axe.run().then((r) => JSON.stringify(r.violations.map((v) => [v.id, v.help, v.nodes.length, v.nodes[0].html, v.nodes[0].failureSummary])))`)
			var violations [][]any
			if err := json.Unmarshal([]byte(found), &violations); err != nil {
				b.t.Fatal(err)
			}
			for _, v := range violations {
				b.t.Errorf("%s, %d wide, dark %v: %v", name, width, dark, v)
			}
			b.shot(fmt.Sprintf("%s-%d-dark-%v", name, width, dark))
		}
	}
}
