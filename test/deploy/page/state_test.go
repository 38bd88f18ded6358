package page

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/chromedp/cdproto/accessibility"

	"idemproxy/test/support/testenv"
)

// The page reports when the store is unavailable, when the proxy is draining, and when the proxy is
// unreachable.
func TestHealthConditions(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	down := `{type: redis, key_prefix: "idem:", timeout: 200ms, redis: {url: "redis://` + testenv.FreeAddr() + `/0"}}`
	p := start(t, setup{upstream: u.URL, routes: "[]", store: down})
	b := open(t, p.control, "/", unauthorized+`|network: Failed to load resource: (the server responded with a status of 503 \(Service Unavailable\)|net::ERR_CONNECTION_REFUSED)`)
	b.until("!document.querySelector('#signin').hidden")
	b.screenshot("signin")
	b.resize(375, 812)
	b.screenshot("signin-375")
	b.resize(1280, 900)
	b.click("#token-form button")
	b.waitText("#token-error", "Enter the token.")
	b.signIn()
	b.waitText("#routes .empty", "No routes are configured")
	b.waitText("#keys-note", "Could not list keys. The store is unavailable")
	b.waitText("#summary-unknown", "unavailable")
	b.waitText("#health", "store unavailable")
	b.waitText("#notices", "Keys have not been checked since")
	b.screenshot("store-down")
	if status := p.callAPI(t, "POST", "/drain"); status != 200 {
		t.Fatalf("drain: got status %d, want 200", status)
	}
	b.waitText("#health", "not ready")
	b.waitText("#notices", "draining")
	b.screenshot("draining")
	p.Kill()
	b.waitText("#health", "unreachable")
	b.waitText("#notices", "has not responded since")
	b.screenshot("unreachable")
	b.resize(375, 812)
}

// A health condition for which the page has no text is shown with its code and its detail.
func TestUnlistedCondition(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: routes})
	b := open(t, p.control, "/#token="+token, "")
	js[bool](b, `(() => {
		const { json } = Response.prototype;
		Response.prototype.json = async function () {
			const body = await json.call(this);
			body.conditions?.push({ code: "flooded", since: body.started, detail: "the cellar is wet" });
			return body;
		};
		return true;
	})()`)
	b.waitText("#health[data-tone=warn]", "flooded")
	b.waitText("#notices", "the cellar is wet")
}

// Every control can be operated with the keyboard, has a visible focus indicator, and has an
// accessible name.
func TestKeyboardAndNames(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	p.mustSend(t, 502, "/api/orders/5", "drop-5", "{}")
	b.until("document.activeElement.id === 'token'") // the token field has the initial focus
	b.typeText(token)
	b.press("Enter")
	b.waitRows(1)
	b.until("document.activeElement.id === 'summary'")

	var order []string
	for range 30 {
		b.press("Tab")
		at := js[string](b, `(() => {
			const e = document.activeElement, s = getComputedStyle(e), r = e.getBoundingClientRect();
			if (e === document.body) return "";
			const seen = s.outlineStyle !== "none" && parseFloat(s.outlineWidth) >= 2 && r.width > 0 && r.top >= 0 && r.bottom <= innerHeight;
			return (seen ? "" : "INVISIBLE ") + (e.id || e.name || e.closest("form")?.id + " button" || e.textContent);
		})()`)
		if at == "" {
			break
		}
		order = append(order, at)
	}
	// Each route card has one tab stop, for its settings. The list of keys is a single tab stop.
	want := []string{"undefined button", "load-errors", "search", "filter-route", "filter-cause", "filter-age", "all", "undefined button", "key-route", "key", "X-Account", "X-Tenant", "by-key button", "hash", "by-hash button", "undefined button", "undefined button", "undefined button"}
	if !slices.Equal(order, want) {
		t.Errorf("tab order:\n%q, want\n%q", order, want)
	}

	// Look up and free a key using only the keyboard.
	js[bool](b, "document.querySelector('#hash').focus() || true")
	b.typeText(js[string](b, "document.querySelector('#keys .hash').textContent"))
	b.press("Enter")
	b.waitState("unknown")
	b.until("document.activeElement.id === 'hash'")
	for range 2 {
		b.press("Tab")
	}
	b.until("document.activeElement.textContent === 'Not executed: release the key…'")
	b.screenshot("focus")
	b.press("Enter")
	b.until("document.activeElement.id === 'confirm-no'") // Cancel has the initial focus
	b.press("Tab")
	b.waitAccepts("#confirm-yes")
	b.press("Enter")
	b.waitText("#found-result", "Released 1 key")

	b.checkNames(t)
	b.setDarkMode(true)
	b.checkContrast(t)
	b.setDarkMode(false)
	b.checkContrast(t)
}

// checkNames verifies that every control has an accessible name and that the page's sections appear
// in the accessibility tree.
func (b *tab) checkNames(t *testing.T) {
	t.Helper()
	seen := map[string]bool{}
	tree := callCDP(b, accessibility.GetFullAXTree, accessibility.GetFullAXTreeParams{})
	for _, n := range tree.Nodes {
		if n.Ignored || n.Role == nil {
			continue
		}
		var role, name string
		_ = json.Unmarshal(n.Role.Value, &role)
		if n.Name != nil {
			_ = json.Unmarshal(n.Name.Value, &name)
		}
		seen[role+" "+name] = true
		if name == "" && slices.Contains([]string{"button", "textbox", "combobox", "link", "image", "dialog", "region", "DisclosureTriangle"}, role) {
			t.Errorf("a %s has no accessible name", role)
		}
	}
	for _, want := range []string{
		"heading idemproxy", "heading Traffic", "heading payments", "region Traffic", "region Look up a key", "region Unresolved operations", "region In flight", "region Summary",
		"textbox The key_hash from an error response or a log line", "button Sign out",
		"rowheader executed", "columnheader Per sec.",
	} {
		if !seen[want] {
			t.Errorf("the accessibility tree has no %q", want)
		}
	}
}

// checkContrast checks that all text meets the contrast ratio of WCAG 2, criterion 1.4.3 (level
// AA).
func (b *tab) checkContrast(t *testing.T) {
	t.Helper()
	poor := js[[]string](b, `(() => {
		const parts = (c) => (c.match(/[\d.]+/g) || []).map(Number);
		const light = (c) => parts(c).slice(0, 3).map((v) => v / 255).map((v) => v <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4)
			.reduce((sum, v, i) => sum + v * [0.2126, 0.7152, 0.0722][i], 0);
		const behind = (e) => { for (; e; e = e.parentElement) { const c = getComputedStyle(e).backgroundColor; if (parts(c)[3] !== 0) return c; } return "rgb(255,255,255)"; };
		const poor = [];
		const walk = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
		while (walk.nextNode()) {
			const e = walk.currentNode.parentElement;
			if (!walk.currentNode.data.trim() || !e.getClientRects().length || e.tagName === "NOSCRIPT") continue;
			const s = getComputedStyle(e), ink = light(e instanceof SVGElement ? s.fill : s.color), ground = light(behind(e));
			const ratio = (Math.max(ink, ground) + 0.05) / (Math.min(ink, ground) + 0.05);
			if (ratio < 4.5) poor.push(ratio.toFixed(1) + " " + e.tagName + "." + e.className + " " + walk.currentNode.data.slice(0, 30));
		}
		return poor;
	})()`)
	for _, p := range poor {
		t.Error(fmt.Sprint("insufficient contrast: ", p))
	}
}

// A traffic warning gets a notice with its remedy, but the instance stays healthy.
func TestTrafficWarnings(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: "[{name: orders, path: /orders, identity_header: X-User}]"})
	for _, path := range []string{"/orders", "/orders", "/other"} {
		p.send(t, path, "key", "")
	}
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitText("#warnings", "Check route orders: request has a key but no identity (2 times")
	b.waitText("#warnings", "a route of its own")
	b.waitText("#warnings", "matches no route (once")
	b.waitText("#health", "serving")
	b.screenshot("traffic-warnings")
}
