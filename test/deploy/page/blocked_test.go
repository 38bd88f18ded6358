package page

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// This file tests how the page answers whether any failure blocks a retry.

// forEachDeployment runs test with the instance that serves the page and the one that gets the
// payments, which may be the same.
func forEachDeployment(t *testing.T, test func(t *testing.T, u *upstream, page, traffic *proxy)) {
	t.Helper()
	for name, d := range map[string]struct{ postgres, redis, twoInstances bool }{
		"memory":                    {},
		"postgres":                  {postgres: true},
		"two instances on postgres": {postgres: true, twoInstances: true},
		"two instances on redis":    {redis: true, twoInstances: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUpstream(t)
			s := setup{upstream: u.URL, routes: referenceRoutes}
			if d.postgres {
				s.store = fmt.Sprintf(`{type: postgres, key_prefix: "idem:", timeout: 30s, postgres: {url: %q}}`, testenv.StartPostgres(t).URL())
			}
			if d.redis {
				s.store = redisStore(t)
			}
			page := start(t, s)
			traffic := page
			if d.twoInstances {
				traffic = start(t, s)
			}
			test(t, u, page, traffic)
		})
	}
}

// failPayments sends n payments, with the keys KIND-0, KIND-1 and so on, that get the given status.
// A success follows each, so that the proxy sees no outage.
func (p *proxy) failPayments(t *testing.T, u *upstream, kind string, n, status int) {
	t.Helper()
	for i := range n {
		key := fmt.Sprint(kind, "-", i)
		p.wantRetry(t, u, key, status, 1)
		p.wantRetry(t, u, "pay-after-"+key, 201, 1)
	}
}

func (b *tab) text(selector string) string {
	b.t.Helper()
	return js[string](b, "document.querySelector("+quote(selector)+").innerText")
}

// waitValue waits until a box of the summary shows exactly the given value.
func (b *tab) waitValue(box, value string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.querySelector('#summary-%s .value')?.textContent === %s", box, quote(value)))
}

// scanAgain clicks "Scan again", unless a scan is running. A single script checks and clicks, so
// that the click can't stop an automatic scan.
func (b *tab) scanAgain() {
	b.t.Helper()
	b.until("((e) => e.textContent !== 'Stop' && !e.ariaDisabled && (e.click(), true))(document.querySelector('#load-errors'))")
	b.until("document.querySelector('#load-errors').textContent === 'Scan again'")
}

// releaseAll selects all keys, and checks that this releases n.
func (b *tab) releaseAll(n int) {
	b.t.Helper()
	b.click("#all")
	if got, want := b.text("#release"), fmt.Sprintf("Release %d key", n); !strings.HasPrefix(got, want) {
		b.t.Fatalf("got the button %q, want %q", got, want)
	}
	b.click("#release")
	b.confirm()
	b.waitText("#resolved", fmt.Sprintf("Released %d key", n))
}

func TestAllClear(t *testing.T) {
	t.Parallel()
	forEachDeployment(t, func(t *testing.T, u *upstream, page, traffic *proxy) {
		traffic.failPayments(t, u, "gateway", 2, 502)
		traffic.failPayments(t, u, "crash", 3, 500)
		traffic.failPayments(t, u, "decline", 3, 402)
		traffic.wantRetry(t, u, "crash-0", 500, 1)
		b := open(t, page.control, "/#token="+token, "")
		b.waitText("#keys-note", "2 outcomes are unknown.")
		b.scanAgain()
		b.waitValue("errors", "3")
		b.waitText("#verdict[data-tone=bad]", "5 unresolved operations block their retries.")
		if page == traffic {
			b.waitText("#warnings", "a retry got a recorded server error")
		}
		b.screenshot("blocked")

		b.releaseAll(5)
		b.waitText("#verdict[data-tone=good]", "All clear")
		b.waitValue("errors", "0")
		b.waitValue("declines", "3")
		b.until("document.querySelector(':is(#notices, #warnings) > *, #summary :is([data-tone=bad], [data-tone=warn])') === null")
		if page == traffic {
			b.waitText("#routes", "Unknown outcomes since start, including resolved ones: 2 gateway.")
		} else {
			b.waitText("#verdict", "All clear as of ")
			b.checkAccessibility("all-clear")
		}

		for _, key := range []string{"gateway-0", "gateway-1", "crash-0", "crash-1", "crash-2"} {
			traffic.wantRetry(t, u, key, 201, 2)
		}
		traffic.wantRetry(t, u, "decline-0", 402, 1)
	})
}

func TestReleasedKeysFailAgain(t *testing.T) {
	t.Parallel()
	forEachDeployment(t, func(t *testing.T, u *upstream, page, traffic *proxy) {
		traffic.failPayments(t, u, "error", 3, 500)
		b := open(t, page.control, "/#token="+token, "")
		b.waitText("#keys-note", "No unknown outcomes.")
		b.scanAgain()
		b.releaseAll(3)
		b.waitValue("errors", "0")
		for i := range 3 {
			traffic.wantRetry(t, u, fmt.Sprint("error-", i), 500, 2)
		}

		if page == traffic {
			b.waitPolls(2) // the first has read the new counters
			if b.text("#summary-errors .value") == "0" || strings.Contains(b.text("#verdict"), "All clear") {
				t.Errorf("the page shows no errors, although the counters do: %q", b.text("#summary-errors"))
			}
		}
		b.waitValue("errors", "3")
		b.paste("#search", "error-1")
		b.waitRows(1)
		b.waitValue("errors", "3")
	})
}

func TestErrorEndsAllClear(t *testing.T) {
	t.Parallel()
	forEachDeployment(t, func(t *testing.T, u *upstream, page, traffic *proxy) {
		b := open(t, page.control, "/#token="+token, "")
		b.waitText("#verdict", "All clear")
		traffic.failPayments(t, u, "crash", 3, 500)
		b.waitText("#verdict[data-tone=bad]", "3 unresolved operations block their retries.")
		b.waitRows(3)
	})
}

// The tab is hidden, so that it can't learn of the second error before the first is resolved.
func TestStoreIsReadBeforeAllClear(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	s := setup{upstream: u.URL, routes: referenceRoutes, store: redisStore(t)}
	page, other := start(t, s), start(t, s)
	other.failPayments(t, u, "crash-first", 1, 500)
	b := open(t, page.control, "/#token="+token, "")
	b.waitText("#verdict", "1 unresolved operation blocks")
	b.hide(true)
	b.waitPolls(2)
	other.failPayments(t, u, "crash-second", 1, 500)

	b.releaseAll(1)
	b.waitPolls(3)
	b.waitText("#verdict", "Not all keys have been checked")
	b.hide(false)
	b.waitText("#keys", "crash-second")
}

func TestHungStoreEndsAllClear(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	store := `{type: redis, key_prefix: "idem:", timeout: 5m, redis: {url: "` + server.URL() + `"}}`
	p := start(t, setup{upstream: newUpstream(t).URL, routes: referenceRoutes, store: store})
	b := open(t, p.control, "/#token="+token, networkError)
	b.waitText("#verdict[data-tone=good]", "All clear")
	server.Pause()
	b.waitText("#verdict[data-tone=warn]", "Can't be checked")
	server.Resume()
	b.waitText("#verdict[data-tone=good]", "All clear")
}

// Without an earlier success, the 500s form no streak.
func TestBadgesShowServerErrors(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	p.wantRetry(t, u, "crash-1", 500, 1)
	p.wantRetry(t, u, "crash-2", 500, 1)
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#health[data-tone=warn]", "upstream errors")
	b.waitText("#upstream-state[data-tone=bad]", "server errors")
	p.wantRetry(t, u, "decline-1", 402, 1)
	b.waitText("#health[data-tone=warn]", "serving, 2 unresolved")
}

func TestBadgeShowsOtherInstancesErrors(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	s := setup{upstream: u.URL, routes: referenceRoutes, store: redisStore(t)}
	start(t, s).failPayments(t, u, "crash", 20, 500)
	b := open(t, start(t, s).control, "/#token="+token, "")
	b.waitRows(20)
	if js[bool](b, "document.querySelector('#health').dataset.tone === 'good'") {
		t.Fatalf("got a green %q above %q", b.text("#health"), b.text("#verdict"))
	}
	b.waitText("#health", "serving, 20 unresolved")
	b.releaseAll(20)
	b.waitText("#health[data-tone=neutral]", "no executions on this instance")
}

// Long after an outage, no counter or warning shows it, as on a new instance.
func TestOpenAfterOutage(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	s := setup{upstream: u.URL, routes: referenceRoutes, store: redisStore(t)}
	start(t, s).failPayments(t, u, "crash", 27, 500)
	b := open(t, start(t, s).control, "/#token="+token, "")
	b.waitRows(27)
	b.waitText("#verdict[data-tone=bad]", "27 unresolved operations block their retries.")
	b.resize(320, 568)
	b.until("document.querySelector('#verdict').getBoundingClientRect().bottom < innerHeight")
	b.screenshot("outage-320")
}

// Neither new errors nor searches that miss cause more than one scan in five seconds, and a hidden
// tab causes none. A slow machine can only lower the number of scans.
func TestErrorScansAreLimited(t *testing.T) {
	t.Parallel()
	const scan = "status=5xx"
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	began := time.Now()
	b := open(t, p.control, "/#token="+token, "")
	b.waitText("#verdict", "All clear")
	for i := range 8 {
		p.failPayments(t, u, fmt.Sprint("crash-", i), 1, 500)
		b.fill("#search", fmt.Sprint("absent-", i))
		b.waitPolls(1)
	}
	b.waitText("#match-note", "None of these keys match.")
	b.waitValue("errors", "8")
	for _, filter := range []string{scan, "status=4xx"} {
		scans := b.countRequests(filter)
		if most := 1 + int(time.Since(began)/(5*time.Second)); scans > most {
			t.Errorf("got %d scans for %s, want at most %d", scans, filter, most)
		}
	}

	b.hide(true)
	b.waitPolls(2) // a scan that had begun has ended
	scans := b.countRequests(scan)
	p.failPayments(t, u, "crash-hidden", 1, 500)
	b.waitPolls(5)
	if n := b.countRequests(scan) - scans; n > 0 {
		t.Errorf("a hidden tab scanned %d times", n)
	}
	b.waitValue("errors", "8+")
	b.hide(false)
	b.waitValue("errors", "9")
}

func TestRestartForgetsKeys(t *testing.T) {
	t.Parallel()
	p, u := startWithUnknown(t, "drop-1", "drop-2")
	p.wantRetry(t, u, "crash-1", 500, 1)
	b := open(t, p.control, "/#token="+token, networkError)
	b.waitText("#keys-note", "2 outcomes are unknown.")
	b.scanAgain()
	b.waitRows(3)

	p.Kill()
	p.launch(t)
	b.waitValue("unknown", "0")
	b.waitText("#summary-unknown", "forgotten")
	b.waitText("#forgotten", "forgotten all keys, including 3 unresolved operations")
	b.waitText("#forgotten ul", "drop-2")
	b.waitText("#verdict[data-tone=warn]", "the store has forgotten keys")
	b.waitRows(0)
	b.checkAccessibility("forgotten")
	p.wantRetry(t, u, "drop-1", 201, 2)

	// A page that has missed the restart can only say since when the store has kept keys.
	b.navigateBy("location.reload()")
	b.waitText("#verdict", "has forgotten any keys from before")
}
