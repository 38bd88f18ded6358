package e2e

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

// checkout derives keys from fingerprints, like the recipe in docs/legacy.md.
const checkout = `
  - name: payments
    path: /pay
    missing_header: derive
    key_from: [{fingerprint: 3s}]
    fingerprint: {cookies: [session]}
    in_flight: wait
    wait_timeout: 1m
    lease: 3s`

// order returns a new form submission for the checkout route.
func order() request {
	return request{body: unique("cart"), header: []string{"Cookie: session=1"}}
}

// awaitInFlight waits until the payments route is serving n requests.
func (p *proxy) awaitInFlight(t *testing.T, n float64) {
	t.Helper()
	p.counted(t, map[string]float64{`in_flight{route="payments"}`: n})
}

func TestFingerprintKeyIsHeldAfterCrash(t *testing.T) {
	eachLasting(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, held(g, created), checkout)
		req := order()
		p.begin(req)
		g.arrived(t)
		p.kill()
		g.open()
		p.again()

		p.settled(t, req).refused(t, 409, "outcome_unknown")
		p.outlast(t, order())
		req.header = append(req.header, "Accept: text/html,application/xhtml+xml", "Sec-Fetch-Mode: navigate")
		if page := p.send(t, req); page.status != 409 || !strings.Contains(string(page.body), "order may have been placed") {
			t.Errorf("after the window the browser got\n%s", page)
		}
		up.executed(t, req.body, 1)
	})
}

func TestHoldStartsWhenOutcomeBecomesUnknown(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, held(g, text(504, "")), `  - {name: payments, path: /pay, ttl: 6s, lease: 2s}`)
		req := request{key: newKey(), body: unique("payment")}
		running := p.begin(req)
		g.arrived(t)
		up.responds(created)
		p.outlast(t, request{key: newKey()})

		unknownSince := time.Now()
		g.open()
		running.wait(t).fresh(t, 504)
		eventually(t, "expired", func() bool { return p.send(t, req).status == 201 })
		if held := time.Since(unknownSince); held < 6*time.Second-10*time.Millisecond {
			t.Errorf("the key was held for %v, want the full TTL", held)
		}
		up.executed(t, req.body, 2)
	})
}

func TestUndeliveredRecordOutlivesWindow(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		for name, body := range map[string]string{"buffered": "thanks", "in parts": strings.Repeat("x", 2<<20)} {
			t.Run(name, func(t *testing.T) {
				g := newGate(t)
				up, p := startBoth(t, s, held(g, text(201, body)), checkout+"\n    max_response_body: 4MiB")
				req := order()
				browser := p.open(t, req)
				g.arrived(t)
				browser.Close()
				up.responds(created)
				p.outlast(t, order()) // the proxy has long seen the disconnect
				g.open()
				p.awaitInFlight(t, 0)
				p.outlast(t, order())

				if res := p.send(t, req); res.get(replayHeader) != "true" || string(res.body) != body {
					t.Fatalf("after the window got %.300s", res)
				}
				up.executed(t, req.body, 1)

				// The window starts with that delivery, and later replays do not extend it.
				eventually(t, "a deliberate repeat", func() bool { return p.send(t, req).get(replayHeader) == "" })
				up.executed(t, req.body, 2)
			})
		}
	})
}

func TestWindowStartsWhenSlowDownloadEnds(t *testing.T) {
	for name, size := range map[string]int{"buffered": 1 << 20, "in parts": 8 << 20, "not stored": 12 << 20} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := startBoth(t, memory(), text(201, strings.Repeat("x", size)), checkout+"\n    max_response_body: 10MiB")
			req := order()
			stalled := p.open(t, req)
			p.grew(t, `store_duration_seconds_count{op="complete"}`, 1)
			up.responds(created)
			p.outlast(t, order())
			if _, err := p.open(t, req).wire.head(req); err != nil {
				t.Fatal(err)
			}
			up.executed(t, req.body, 1)
			if _, err := stalled.wire.response(req); err != nil {
				t.Fatal(err)
			}
			eventually(t, "a deliberate repeat", func() bool { return p.send(t, req).get("Content-Type") == "application/json" })
			up.executed(t, req.body, 2)
		})
	}
}

// beginPause starts a pause without waiting for the running requests.
func (c *controlled) beginPause(t *testing.T) {
	t.Helper()
	go exchange(c.control, request{raw: "POST /pause?for=4m HTTP/1.1\r\nHost: " + c.control + "\r\nAuthorization: Bearer " + controlToken + "\r\n\r\n"})
	c.logged(t, "pause", `"for"`)
}

func TestDuplicateDuringPause(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, held(g, created))
	p := startControlled(t, setup{store: memory(), upstream: up.url, routes: checkout + "\n  - {name: api, path: /api}"})
	form, call := order(), request{target: "/api", key: newKey()}
	first := p.begin(form)
	g.arrived(t)
	p.begin(call)
	g.arrived(t)
	p.beginPause(t)

	p.send(t, call).refused(t, 409, "in_progress")
	second := p.begin(form)
	p.awaitInFlight(t, 2)
	g.open()
	second.wait(t).replays(t, first.wait(t))
	up.saw(t, 2)
}

func TestWaiterDoesNotExecuteDuringPause(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, held(g, text(429, "")))
	p := startControlled(t, setup{store: memory(), upstream: up.url, routes: checkout})
	req := order()
	first := p.begin(req)
	g.arrived(t)
	p.beginPause(t)
	second := p.begin(req)
	p.counted(t, map[string]float64{`waiting{route="payments"}`: 1})
	up.responds(created)
	g.open()
	first.wait(t).fresh(t, 429)
	p.grew(t, `store_duration_seconds_count{op="release"}`, 2) // the waiter gave its claim back
	up.executed(t, req.body, 1)

	told[anything](t, p.ask(t, "POST", "/resume", ""), 200, "")
	second.wait(t).fresh(t, 201)
	up.executed(t, req.body, 2)
}

func TestPausedInstanceSeesRecordOfAnother(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	conf := setup{store: sharedRedis(t), upstream: up.url, routes: strings.ReplaceAll(checkout, "3s", "9s")}
	paused, other := startControlled(t, conf), start(t, conf)
	paused.beginPause(t)
	req := order()
	queued := paused.begin(req)
	paused.awaitInFlight(t, 1)
	first := other.send(t, req).fresh(t, 201)
	queued.wait(t).replays(t, first)
	up.saw(t, 1)
}

func TestOnlyClaimingRouteTakesOver(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		const search = "\n  - {name: search, path: /search, on_unknown_outcome: release}"
		up := newUpstream(t, dropped())
		conf := setup{store: s, upstream: up.url, routes: payments + search}
		p := start(t, conf)
		req := request{key: newKey()}
		p.send(t, req).refused(t, 502, "upstream_failed")
		p.send(t, request{target: "/search", key: req.key}).refused(t, 409, "outcome_unknown")
		p.send(t, req).refused(t, 409, "outcome_unknown")
		up.saw(t, 1)

		up.responds(created)
		conf.routes = "  - {name: payments, path: /pay, on_unknown_outcome: release}" + search
		p.configure(t, conf)
		p.hangUp()
		eventually(t, "taken over under the new policy", func() bool { return p.send(t, req).status == 201 })
		up.saw(t, 2)
	})
}

func TestRouteOverridesResponseTimeout(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, held(g, created))
	p := start(t, setup{
		store: memory(), upstream: up.url, upstreams: "response_timeout: 2s",
		routes: payments + "\n  - {name: jobs, path: /jobs, response_timeout: 1h}",
	})
	job := request{target: "/jobs", key: newKey(), body: unique("job")}
	running := p.begin(job)
	g.arrived(t)
	p.send(t, request{key: newKey()}).refused(t, 504, "upstream_timeout")
	g.open()
	first := running.wait(t).fresh(t, 201)
	p.send(t, job).replays(t, first)
	up.executed(t, job.body, 1)
}

func TestHungUpstreamHitsDefaultConcurrencyLimit(t *testing.T) {
	const limit = 1024
	resume := make(chan struct{})
	up, p := startBoth(t, memory(), created, payments)
	done := request{key: newKey()}
	first := p.send(t, done).fresh(t, 201)
	up.responds(func(w http.ResponseWriter, r *received) {
		select {
		case <-resume:
		case <-t.Context().Done():
		}
		created(w, r)
	})
	// An unfinished upload does not count.
	p.open(t, request{key: newKey(), unframed: true, header: []string{"Content-Length: 2"}, body: "x"})
	for range limit {
		p.open(t, request{key: newKey()})
	}
	eventually(t, "all forwarded", func() bool { return len(up.all()) == 1+limit })
	p.send(t, done).replays(t, first)
	req := request{key: newKey(), body: unique("payment")}
	p.send(t, req).refused(t, 503, "overloaded")
	close(resume)
	eventually(t, "admitted", func() bool { return p.send(t, req).status == 201 })
	up.executed(t, req.body, 1)
}

// Each renewal restarts the hold time, so a request that ran for longer than
// lease + ttl is still held after a crash.
func TestRenewalExtendsHold(t *testing.T) {
	eachLasting(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, held(g, created), `  - {name: payments, path: /pay, ttl: 8s, lease: 3s}`)
		req := request{key: newKey(), body: unique("payment")}
		p.begin(req)
		g.arrived(t)
		up.responds(created)
		p.outlast(t, request{key: newKey()})
		p.outlast(t, request{key: newKey()})
		p.kill()
		g.open()
		p.again()
		p.settled(t, req).refused(t, 409, "outcome_unknown")
		up.executed(t, req.body, 1)
	})
}
