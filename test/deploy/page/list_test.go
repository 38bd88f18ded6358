package page

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// isRejected reports whether the page says that it can't read the pasted list.
func (b *tab) isRejected() bool {
	b.t.Helper()
	return strings.Contains(b.text("#unknown"), "This list can't be read")
}

func (b *tab) offersSelectAll() bool {
	b.t.Helper()
	return js[bool](b, "document.querySelector('#all').checkVisibility()")
}

// openWithReferences opens the page of a proxy that has an unknown outcome for each reference.
func openWithReferences(t *testing.T, references ...string) *tab {
	t.Helper()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: referenceRoutes})
	for i, reference := range references {
		p.loseResponse(t, fmt.Sprint("gateway-", i), "/api/payments/a", fmt.Sprint("req-", i), reference)
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(len(references))
	return b
}

// An operator pastes the provider's payments, marks the keys that the page finds as executed, and
// releases the rest. If the page rejects the list, the operator follows its advice.
func TestListChargesEachOrderOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		list string
		paid []string
	}{
		"JSON with escapes": {`["INV\/2027\/5","caf\u00e9-7","INV\/2027\/6"]`, []string{"INV/2027/5", "café-7", "INV/2027/6"}},
		"one row":           {"ch_1,1001,1999,succeeded", []string{"1001"}},
		"chat":              {"`inv-1`\n“inv-2”\n•inv-3", []string{"inv-1", "inv-2", "inv-3"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUpstream(t)
			p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
			for i, reference := range c.paid {
				p.loseResponse(t, fmt.Sprint("drop-", i), "/api/payments/a", "req", reference)
			}
			p.loseResponse(t, "gateway-unpaid", "/api/payments/a", "req", "1999")
			b := open(t, p.control, "/#token="+token, "")
			b.waitRows(len(c.paid) + 1)

			b.paste("#search", c.list)
			if b.isRejected() {
				b.paste("#search", strings.Join(c.paid, "\n"))
			}
			if b.offersSelectAll() {
				b.click("#all")
				b.click("#executed")
				b.confirm()
				b.waitText("#resolved", "as executed.")
			}
			b.paste("#search", " ")
			if rest := b.references("tr"); len(rest) > 0 {
				b.releaseAll(len(rest))
			}

			for i, reference := range c.paid {
				key := fmt.Sprint("drop-", i)
				p.send(t, "/api/payments/a", key, "{}")
				if charges := u.executed(key); charges != 1 {
					t.Errorf("%s: got %d charges, want 1", reference, charges)
				}
			}
			p.send(t, "/api/payments/a", "gateway-unpaid", "{}")
			if charges := u.executed("gateway-unpaid") - 1; charges != 1 { // the first attempt has failed
				t.Errorf("1999: got %d charges, want 1", charges)
			}
		})
	}
}

var longReference = strings.Repeat("0123456789", 30)

// listedReferences are in the order in which the table shows them.
var listedReferences = []string{
	"inv-1", "inv-2", "1001", "1002", "000123", "INV/2027/5", "café-7", "A&B", "Smith, John", `Box 5"`, `EU\17`,
	"注文77", "12345678901234567891", "inv-2,5", longReference,
}

func TestListIsRead(t *testing.T) {
	t.Parallel()
	b := openWithReferences(t, listedReferences...)
	for list, want := range map[string][]string{
		`["inv-1","inv-2"]`:                 {"inv-1", "inv-2"},
		"[\n  \"inv-1\",\n  \"inv-2\"\n]":   {"inv-1", "inv-2"},
		"[\n  'inv-1',\n  'inv-2',\n]":      {"inv-1", "inv-2"},
		"[1001,1002,null]":                  {"1001", "1002"},
		"[12345678901234567891]":            {"12345678901234567891"},
		`["EU\\17", "INV\/2027\/5"]`:        {"INV/2027/5", `EU\17`},
		"order id\n1001,\n1002,\n":          {"1001", "1002"},
		"\ufeffinv-1\r\n\r\n inv-2\u200b\t": {"inv-1", "inv-2"},
		"`inv-1`\n“inv-2”\n«café-7»":        {"inv-1", "inv-2", "café-7"},
		"Smith, John\nBox 5\"\nEU\\17":      {"Smith, John", `Box 5"`, `EU\17`},
		"inv-2,":                            {"inv-2"},
		// These other references only resemble those of the keys.
		"inv-1\ninv-10\ninv-2-b\n11001\nINV/2027/50\nJones, John\nC&D": {"inv-1"},
	} {
		b.paste("#search", list)
		if got := b.references("tr.exact"); !slices.Equal(got, want) || b.isRejected() {
			t.Errorf("%q: got %q and rejected = %v, want %q", list, got, b.isRejected(), want)
		}
	}

	b.paste("#search", "INV-1\ninv-2\nother")
	b.waitText("#match-note", "Found 2 of 3.")
	b.waitText("#inexact", "1 found only in another letter case or form")
	b.waitText("#all-text", "Only exact matches (1)")
}

// If the page said that one of these has no match, the operator would release its key.
func TestListIsRejected(t *testing.T) {
	t.Parallel()
	b := openWithReferences(t, listedReferences...)
	for _, list := range []string{
		"1001, 1002", "1001 1002", "1001\t1002", "['inv-1', 'inv-2']", `["inv-1, inv-2"]`, `["inv-1","inv-2"`,
		`[{"id":"inv-1","amount":1999}]`, "[\n {\n  \"id\": \"inv-1\"\n }\n]", `{"data":["inv-1"]}`,
		"[\n [\n  1001,\n  1002\n ]\n]", "id,amount,status\nch_1,1999,succeeded", "ch_1,order_1001,succeeded",
		`["` + longReference + `","inv-1"]`, longReference + ", inv-1",
	} {
		b.paste("#search", list)
		if !b.isRejected() {
			t.Errorf("%q: the list was not rejected", list)
		}
	}

	for _, line := range []string{
		"inv-1,19.99,succeeded", `"inv-1";19,99`, "inv-1 | 19.99", "ch_1,Smith, John,paid", "Order #inv-1", "ID: INV-1.",
		"- inv-1", "-inv-1", "•inv-1", "1. inv-1", "**inv-1**", "_inv-1_", "<td>inv-1</td>", "「注文77は支払済み」",
		`INV\/2027\/5`, `caf\u00e9-7`, "INV%2F2027%2F5", "A&amp;B", "cafÃ©-7", "caf\ufffd-7", "inv–1", "in\u00adv-1", "１００１",
		"123", "1,001", "1001.0", `="000123"`, "1.23457E+19", "#NAME?", longReference, "ch_1," + longReference,
	} {
		b.paste("#search", "\ninv-2\n"+line)
		if !b.isRejected() || b.offersSelectAll() || !strings.Contains(b.text("#unknown"), "Line 3, ") {
			t.Errorf("%q: want line 3 to be rejected, and no checkbox for all keys", line)
		}
	}

	b.paste("#search", "inv-2\nch_1,1001,1999,succeeded")
	b.waitText("#list-error[data-tone=bad]", "Line 2, “ch_1,1001,1999,succeeded”, may mean the key “1001”. If it does, replace it")
	b.waitText("#list-error", "docs/operations/unknown-outcomes.md")
	b.checkAccessibility("rejected-list")
	b.screenshot("rejected-list")
	b.resize(320, 568)
}

func TestRejectionNamesFiveLines(t *testing.T) {
	t.Parallel()
	b := openWithReferences(t, "inv-1", "inv-2", "inv-3", "inv-4", "inv-5", "inv-6")
	const list = "paid inv-5\npaid inv-4\ninv-6\npaid inv-3\npaid inv-2\npaid inv-1"
	const named = "[...document.querySelector('#list-error').innerText.matchAll(/Line (\\d)/g)].map((m) => m[1]).join()"
	b.paste("#search", list)
	if got, want := js[string](b, named), "1,2,4,5,6"; got != want || strings.Contains(b.text("#list-error"), "More items") {
		t.Fatalf("got %q, want only the lines %s", b.text("#list-error"), want)
	}

	b.paste("#search", list+"\npaid inv-6")
	b.waitText("#list-error", "More items have such problems.")
	if got := js[string](b, named); strings.Count(got, ",") != 4 {
		t.Errorf("got the lines %s, want five", got)
	}
	b.screenshot("rejected-lines")
}

// A scan keeps only some keys of a large group, and those must include all that the list names.
func TestListAmongManyKeys(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	var references []string
	for i := range 4001 {
		references = append(references, fmt.Sprint("decline-", i))
		p.wantRetry(t, u, references[i], 402, 1)
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#errors-note", "4,001 declines as of")
	b.paste("#search", "decline-1\n• decline-2000")
	b.waitText("#list-error", "may mean the key “decline-2000”")

	b.paste("#search", `["`+strings.Join(references[1200:2700], `","`)+`"]`)
	b.waitText("#match-note", "Found 1,500 of 1,500.")
}

func TestMissesAreListedOnRequest(t *testing.T) {
	t.Parallel()
	var references []string
	for i := range 2010 {
		references = append(references, fmt.Sprint("order-", i))
	}
	b := openWithReferences(t, references[:10]...)
	b.paste("#search", `["`+strings.Join(references, `","`)+`"]`)
	b.waitText("#match-note", "Found 10 of 2,010.")
	const distance = "document.querySelector('#key-table').offsetTop - document.querySelector('#search').offsetTop"
	if px := js[int](b, distance); px > 450 {
		t.Fatalf("the table is %d px below the search box, want at most half of the window", px)
	}
	b.waitText("#missing", "2,000 without a match")
	b.click("#missing summary")
	if got := b.text("#missing pre"); got != strings.Join(references[10:], "\n") {
		t.Errorf("got the misses %.100q", got)
	}
	b.checkAccessibility("misses")
	b.screenshot("misses")
}

func TestExactMatchIsNotReplacedBySimilarKeys(t *testing.T) {
	t.Parallel()
	b := openWithReferences(t, "inv-2", "inv-20", "inv-a", "INV-A")
	for _, text := range []string{"inv-2", "inv-a\nother"} {
		b.paste("#search", text)
		b.waitRows(2)
		b.releaseAll(1)
		if got := b.references("tr"); len(got) > 0 {
			t.Errorf("%q: got %q after the release, want no keys", text, got)
		}
		b.click("#resolved button")
	}
}
