package page

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/support/testenv"
)

// pay sends a payment whose key is also its reference, and returns the status.
func (p *proxy) pay(t *testing.T, key string) int {
	t.Helper()
	status, _ := p.send(t, "/api/payments/a", key, `{"ref": "`+key+`"}`)
	return status
}

// wantRetry retries a payment, and checks its status and the key's total number of executions.
func (p *proxy) wantRetry(t *testing.T, u *upstream, key string, status, executions int) {
	t.Helper()
	if got := p.pay(t, key); got != status || u.executed(key) != executions {
		t.Errorf("%s: got status %d and %d executions, want %d and %d", key, got, u.executed(key), status, executions)
	}
}

// failedHashes returns the sorted hashes that `keys list --failed` prints.
func (p *proxy) failedHashes(t *testing.T) (hashes []string) {
	t.Helper()
	out, err := testenv.Command(suite.binary, "keys", "list", "--failed", "--json", "--config", p.config).Output()
	if err != nil {
		t.Fatal(err)
	}
	for in := json.NewDecoder(strings.NewReader(string(out))); in.More(); {
		var k struct {
			Hash string `json:"key_hash"`
		}
		if err := in.Decode(&k); err != nil {
			t.Fatal(err)
		}
		hashes = append(hashes, k.Hash)
	}
	slices.Sort(hashes)
	return hashes
}

// countRequests returns the number of the tab's requests whose method and URL contain text.
func (b *tab) countRequests(text string) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, request := range b.requests {
		if strings.Contains(request, text) {
			n++
		}
	}
	return n
}

// waitPolls waits until the page has begun n more polls.
func (b *tab) waitPolls(n int) {
	b.t.Helper()
	want := b.countRequests("/api/status") + n
	testenv.Eventually(b.t, "the page polls", func() bool { return b.countRequests("/api/status") >= want })
}

// The page lists the same keys as `keys list --failed`, and resolves each kind.
func TestRecordedErrors(t *testing.T) {
	t.Parallel()
	for name, store := range map[string]func(*testing.T) string{
		"memory": func(*testing.T) string { return "" },
		"redis":  redisStore,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testRecordedErrors(t, store(t))
		})
	}
}

func testRecordedErrors(t *testing.T, store string) {
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, store: store, routes: referenceRoutes})
	for i := range 20 {
		p.wantRetry(t, u, fmt.Sprintf("crash-%02d", i), 500, 1)
	}
	p.wantRetry(t, u, "decline-1", 402, 1)
	p.wantRetry(t, u, "inside-1", 200, 1)
	p.wantRetry(t, u, "pay-1", 201, 1)
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#errors-note", "21 server errors as of")
	b.waitText("#errors-note", "1 decline as of")

	// Polls don't repeat the scan for declines, or clear the selection.
	p.wantRetry(t, u, "drop-1", 502, 1)
	b.search("crash-07", "500")
	b.click("#keys input")
	b.waitValue("errors", "21")
	b.waitText("#totals", "20 with status 500")
	scans := b.countRequests("status=4xx")
	b.waitPolls(3)
	if n := b.countRequests("status=4xx"); n != scans {
		t.Errorf("polls made %d requests for declines", n-scans)
	}
	b.click("#details")
	b.waitText("#found .pill[data-tone=bad]", "error")
	b.fill("#search", "-") // includes the decline
	b.waitRows(23)
	listed := js[[]string](b, "[...document.querySelectorAll('#keys .hash')].map((e) => e.textContent).sort()")
	if want := p.failedHashes(t); !slices.Equal(listed, want) {
		t.Errorf("the page lists %q, but the command lists %q", listed, want)
	}
	b.checkAccessibility("recorded-errors")

	b.click("#found > button:last-of-type")
	b.confirm()
	b.waitText("#found-result", "Marked 1 key as executed.")
	b.waitRows(22)

	// The confirmation warns of errors that may be declines.
	b.click("#all")
	b.waitText("#all-text", "All 21 without the declines")
	b.click("#keys tr:last-child input")
	b.click("#release")
	b.waitText("#confirm-declines:not([hidden])", "2 keys, listed first, have a 4xx response or an error inside a 2xx")
	b.screenshot("declines")
	b.click("#confirm-no")
	b.search("decline-1", "402")
	b.click("#keys input")
	b.click("#release")
	b.confirm()
	b.waitText("#resolved", "Released 21 keys.")
	b.waitValue("errors", "0")
	b.waitValue("declines", "1")

	for i := range 20 {
		if i != 7 {
			p.wantRetry(t, u, fmt.Sprintf("crash-%02d", i), 201, 2)
		}
	}
	p.wantRetry(t, u, "crash-07", 409, 1)
	p.wantRetry(t, u, "inside-1", 201, 2)
	p.wantRetry(t, u, "drop-1", 201, 2)
	p.wantRetry(t, u, "decline-1", 402, 1)
	p.wantRetry(t, u, "pay-1", 201, 1)
	if left := p.failedHashes(t); len(left) != 1 {
		t.Errorf("got %d failed keys, want only the decline", len(left))
	}
}

// A scan shows its progress, and one that ends early doesn't pass for a complete list.
func TestInterruptedErrorScan(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	for i := range 1500 {
		p.wantRetry(t, u, fmt.Sprint("pay-", i), 201, 1)
	}
	p.wantRetry(t, u, "crash-1", 500, 1)

	var stall atomic.Bool
	stall.Store(true)
	shim := testenv.NewShim(strings.TrimPrefix(p.control, "http://"))
	shim.OnRequest = func(request []byte) bool {
		return !stall.Load() || !strings.Contains(string(request), "xx&cursor=")
	}
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shim.Close)
	b := open(t, "http://"+shim.Addr(), "/#token="+token, networkError)
	b.waitText("#errors-note", "found in 2 pages of keys so far")
	b.screenshot("scanning")
	b.click("#load-errors")
	b.waitText("#errors-note", "The scan was stopped. The list of server errors and declines is incomplete.")
	b.fill("#search", "absent")
	b.waitText("#match-note", "not all keys have been searched")

	stall.Store(false)
	shim.LoseReplies("status=5xx", 100)
	b.waitAccepts("#load-errors")
	b.click("#load-errors")
	b.waitText("#errors-note", "The scan failed.")
	b.waitValue("errors", "–")
	b.waitText("#verdict", "Can't be checked")

	shim.LoseReplies("status=5xx", 0)
	b.waitText("#errors-note", "1 server error as of") // the page repeats a failed scan
	b.search("crash-1", "500")
	p.wantRetry(t, u, "crash-1", 500, 1)
}

// Without an index, a scan can take minutes. This one never ends.
func TestUnfinishedScanEndsAllClear(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#verdict", "All clear")
	js[bool](b, `{
		const fetchNow = fetch;
		const key = {key_hash: "a", state: "completed", status: 500, since: new Date().toISOString()};
		window.fetch = (path, options) => {
			if (!path.includes("status=5xx")) return fetchNow(path, options);
			return path.includes("cursor") ? new Promise(() => {}) : Promise.resolve(Response.json({keys: [key], next: "more"}));
		};
		true;
	}`)
	b.waitText("#verdict[data-tone=bad]", "1 unresolved operation blocks")
}

// The search finds a recorded error that the scan had to drop from a long list.
func TestSearchManyErrors(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	for i := range 4001 {
		p.wantRetry(t, u, fmt.Sprintf("decline-%04d", i), 402, 1)
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#errors-note", "4,001 declines as of")
	b.search("decline-2000", "402")
	b.click("#keys input")
	b.click("#release")
	b.confirm()
	b.waitText("#errors-note", "4,000 declines as of")
	p.wantRetry(t, u, "decline-2000", 201, 2)
	p.wantRetry(t, u, "decline-2001", 402, 1)
}

// A reference that an unknown outcome shares with a recorded error is marked on both.
func TestReferenceSharedWithError(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.mustSend(t, 500, "/api/payments/a", "crash-1", `{"ref": "inv-1"}`)
	p.mustSend(t, 502, "/api/payments/a", "drop-1", `{"ref": "inv-1"}`)
	b := open(t, p.control, "/#token="+token, "")
	b.until("document.querySelectorAll('#keys .shared:not(:empty)').length === 2")
}

// The search finds what the operator pastes, even if the proxy has stored it in another form.
func TestSearchStoredForms(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	longReference := strings.Repeat("счет-", 60) + "end"
	longPath := "/api/payments/" + strings.Repeat("я", 60)
	p.loseResponse(t, "drop-1", "/api/payments/customers/1234567890/orders/"+url.PathEscape("заказ"), "req-1", "inv-1")
	p.loseResponse(t, "drop-2", "/api/payments/a", "req-2", longReference)
	p.loseResponse(t, "drop-3", (&url.URL{Path: longPath}).EscapedPath(), "req-3", "inv\u00a03")
	p.loseResponse(t, "drop-4", "/api/payments/a%2Fb%E2%80%AE%FF", "req-4", "inv-4")
	for name, check := range map[string]func(b *tab){
		"path": func(b *tab) {
			b.search("/заказ", "/orders/заказ")
			b.search("%D0%B7%D0%B0%D0%BA", "req-1")
			b.search(longPath, "req-3")
			b.search("req-4", "/a%2Fb%E2%80%AE%FF")
		},
		"reference": func(b *tab) {
			b.search(longReference, "req-2")
			b.search("inv\u00a03", "req-3")
		},
		"hash": func(b *tab) {
			b.paste("#hash", " '"+js[string](b, "document.querySelector('#keys .hash').textContent"))
			b.click("#by-hash button")
			b.waitState("unknown")
		},
		"visible": func(b *tab) {
			b.screenshot("paths")
			b.until("[...document.querySelectorAll('#keys [data-label=Request]')].every((e) => e.scrollWidth <= e.clientWidth)")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := open(t, p.control, "/#token="+token, "")
			b.waitRows(4)
			check(b)
			for i := 1; i <= 4; i++ {
				if n := u.executed(fmt.Sprint("drop-", i)); n != 1 {
					t.Errorf("drop-%d: got %d executions, want 1", i, n)
				}
			}
		})
	}
}

// A shop charges a provider and then commits. It crashes, and later loses its database, both before
// and after a charge. The operator resolves each row by asking the provider.
func TestEveryOrderIsPaidOnce(t *testing.T) {
	t.Parallel()
	var charges [8]atomic.Int64
	var repaired atomic.Bool
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var order int
		if _, err := fmt.Sscanf(r.Header.Get("Idempotency-Key"), "order-%d", &order); err != nil {
			return // the probe
		}
		if repaired.Load() || order%2 == 0 {
			charges[order].Add(1)
		}
		switch {
		case repaired.Load():
			w.WriteHeader(http.StatusCreated)
		case order < 4:
			panic(http.ErrAbortHandler)
		default:
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	t.Cleanup(shop.Close)
	p := start(t, setup{upstream: shop.URL, routes: referenceRoutes})
	for order := range charges {
		p.pay(t, fmt.Sprint("order-", order))
	}
	repaired.Store(true)

	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(8)
	for order := range charges {
		reference := fmt.Sprint("order-", order)
		b.search(reference, reference)
		b.click("#keys input")
		if charges[order].Load() > 0 {
			b.click("#executed")
		} else {
			b.click("#release")
		}
		b.confirm()
		b.waitText("#resolved [data-tone=good]", reference)
	}

	for order := range charges {
		p.pay(t, fmt.Sprint("order-", order))
		p.pay(t, fmt.Sprint("order-", order))
		if n := charges[order].Load(); n != 1 {
			t.Errorf("order %d: got %d charges, want 1", order, n)
		}
	}
	if left := p.failedHashes(t); len(left) > 0 {
		t.Errorf("got failed keys %q, want none", left)
	}
}
