package page

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
)

// references returns the references in the table's rows that match selector.
func (b *tab) references(selector string) []string {
	b.t.Helper()
	return js[[]string](b, "[...document.querySelectorAll("+quote("#keys "+selector)+")].map((row) => row.key.reference)")
}

func TestSelectAllSkipsDeclines(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.failPayments(t, u, "decline", 20, 402)
	p.failPayments(t, u, "crash", 100, 500)
	p.failPayments(t, u, "gateway", 40, 502)
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#keys-note", "40 outcomes are unknown.")
	b.scanAgain()

	// Even a search that shows the declines doesn't include them in all keys.
	b.paste("#search", "-")
	b.waitRows(160)
	b.releaseAll(140)
	for i := range 100 {
		p.wantRetry(t, u, fmt.Sprint("crash-", i), 201, 2)
		p.wantRetry(t, u, fmt.Sprint("decline-", i%20), 402, 1)
	}
	b.paste("#search", " ")
	b.waitRows(0)
	b.waitText("#declines-note:not([hidden])", "Declines aren't listed.")

	// An outage can cause declines, so the operator can choose them.
	js[bool](b, "document.querySelector('#filter-cause').focus() || true")
	b.typeText("4")
	b.waitRows(20)
	b.releaseAll(20)
	p.wantRetry(t, u, "decline-0", 201, 2)
}

func TestExactMatchComesFirst(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	for _, n := range []int{120, 121, 122, 123, 124, 125, 126, 12, 127, 128, 129} {
		p.loseResponse(t, fmt.Sprint("gateway-", n), "/api/payments/a", "req", fmt.Sprint("order-", n))
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(11)
	b.paste("#search", "order-12")
	if got := b.references("tr"); len(got) != 11 || got[0] != "order-12" {
		t.Fatalf("got the rows %q, want order-12 first of 11", got)
	}
	b.waitText("#keys tr:first-child", "exact match")
	b.click("#all")
	for _, selector := range []string{"tr.exact", "tr:has(:checked)"} {
		if got := b.references(selector); !slices.Equal(got, []string{"order-12"}) {
			t.Errorf("%s: got %q, want only order-12", selector, got)
		}
	}
	b.checkAccessibility("exact")

	for _, text := range []string{"ORDER-12", "order-1"} {
		b.paste("#search", text)
		b.waitText("#match-note", "No key has exactly this reference")
	}
}

func TestSearchForList(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.failPayments(t, u, "gateway", 20, 502)
	p.failPayments(t, u, "crash", 20, 500)
	p.loseResponse(t, "drop-1", "/api/payments/a", "req", "Smith, crash-3")
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#keys-note", "21 outcomes are unknown.")
	b.scanAgain()

	var ten []string // crash-1 must not find crash-10
	for _, kind := range []string{"gateway", "crash"} {
		for i := range 5 {
			ten = append(ten, fmt.Sprint(kind, "-", i))
		}
	}
	pasted := append([]string{"crash-99", "pay-after-crash-0"}, ten...)
	for _, separator := range []string{"\n", "\r\n", ",\n", "\",\n\""} {
		b.paste("#search", strings.Join(pasted, separator))
		if got := b.references("tr"); !slices.Equal(got, ten) {
			t.Fatalf("separator %q: got %q, want %q", separator, got, ten)
		}
		b.waitText("#match-note", "Found 10 of 12.")
	}
	b.click("#missing summary")
	b.waitText("#missing", "crash-99\npay-after-crash-0")
	b.checkAccessibility("list")

	// A reference can contain commas and spaces.
	for text, want := range map[string][]string{
		"Smith, crash-3":          {"Smith, crash-3"},
		"Smith, crash-3\ncrash-4": {"crash-4", "Smith, crash-3"},
	} {
		b.paste("#search", text)
		if got := b.references("tr"); !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}

	// Once that key is resolved, a part of its reference must not select another.
	b.paste("#search", "Smith, crash-3")
	b.releaseAll(1)
	b.waitRows(0)
}

func TestReportStaysAndCanBeCopied(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.failPayments(t, u, "gateway", 139, 502)
	p.loseResponse(t, "drop-1", "/api/payments/a", "req", "=1+1")
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(140)
	want := js[string](b, `[...document.querySelectorAll('#keys tr')].map(({key}) => key.reference + "\t" + key.key_hash).join("\n")`)
	b.releaseAll(140)

	// The report outlasts ten polls, which take at least 18 seconds, and a later report.
	b.waitPolls(10)
	if n := js[int](b, "document.querySelectorAll('#resolved li').length"); n != 140 {
		t.Fatalf("the report lists %d keys, want 140", n)
	}
	p.failPayments(t, u, "gateway-later", 2, 502)
	b.waitRows(2)
	b.releaseAll(2)
	b.checkAccessibility("reports")
	b.click("#resolved > :first-child button")
	b.click("#resolved .copy")
	b.waitText("#resolved .copy", "Copied")

	b.click("#search")
	callCDP(b, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: "keyDown", Commands: []string{"paste"}})
	got := js[string](b, "document.querySelector('#search').value")
	if !strings.Contains(got, "\n'=1+1\t") || strings.Contains(got, "\t-") {
		t.Error("a spreadsheet would evaluate a cell")
	}
	if got = strings.ReplaceAll(got, "'", ""); got != want {
		t.Errorf("got the clipboard %q, want %q", got, want)
	}
	b.click("#resolved button")
	b.until("document.querySelector('#resolved').innerText === ''")
}

// The page names the statuses that a route treats as an unknown outcome.
func TestGatewayStatus(t *testing.T) {
	t.Parallel()
	p, _ := startWithUnknown(t, "gateway-1")
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#keys [data-label=Cause]", "502/503/504")
	b.waitText("#totals", "1 gateway (502/503/504)")
	b.click("#keys input")
	b.click("#details")
	b.waitText("#found .description", "gateway (502/503/504)")
}

func TestDialogOpensAtItsTitle(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1")
	p.wantRetry(t, u, "inside-1", 200, 1) // adds a warning to the dialog
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#keys-note", "1 outcome is unknown.")
	b.scanAgain()
	b.waitRows(2)
	b.resize(320, 568)
	b.click("#all")
	b.click("#release")
	b.until("document.querySelector('#confirm').open")
	if top := js[float64](b, "document.querySelector('#confirm').scrollTop"); top != 0 {
		t.Errorf("the dialog is scrolled by %v px", top)
	}
	b.screenshot("dialog-320")
	b.tabTo("confirm-no")
}
