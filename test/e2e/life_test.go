package e2e

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// These tests go through the life of a key, contract §2.

const payments = `  - {name: payments, path: /pay}`

func TestAKeyRunsOnceAndReplays(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up, p := startBoth(t, s, created, payments)
		req := request{key: newKey(), body: `{"amount":100}`}

		first := p.send(t, req).fresh(t, 201)
		if string(first.body) != `{"execution":1}` {
			t.Fatalf("body %q", first.body)
		}
		for range 3 {
			p.send(t, req).replays(t, first)
		}
		up.saw(t, 1)

		req.key = newKey()
		p.send(t, req).fresh(t, 201)
		up.saw(t, 2)
	})
}

func TestAKeyInProgressIsRefusedAtOnce(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, held(g, created), payments)
		req := request{key: newKey(), body: `{"amount":100}`}

		running := p.begin(req)
		g.arrived(t)
		p.send(t, req).refused(t, 409, "in_progress")
		other := req
		other.body, other.header = `{"amount":999}`, []string{"Authorization: Bearer somebody-else-entirely"}
		p.send(t, other).refused(t, 409, "in_progress") // whatever the payload

		g.open()
		first := running.wait(t).fresh(t, 201)
		p.send(t, req).replays(t, first)
		up.saw(t, 1)
	})
}

// TestWhichRequestsAreTheSame has the other differences.
func TestAKeyUsedForAnotherRequest(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: orders, path: /orders}
  - {name: old, path: /old, mismatch_status: 409}`)
	for target, status := range map[string]int{"/orders": 422, "/old": 409} {
		req := request{key: newKey(), target: target, body: `{"amount":100}`}
		first := p.send(t, req).fresh(t, 201)
		p.send(t, request{key: req.key, target: target, body: `{"amount":101}`}).refused(t, status, "key_reuse")
		p.send(t, request{key: req.key, target: target, body: req.body, method: "PUT"}).refused(t, status, "key_reuse")
		p.send(t, req).replays(t, first)
	}
	up.saw(t, 2)
}

func TestOtherCredentialsGetNoReplay(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: bound, path: /bound}
  - {name: session, path: /session, replay_scope_headers: [Cookie, X-Session]}
  - {name: open, path: /open, replay_scope_headers: []}`)
	alice, mallory := "Authorization: Bearer alice-0123456789", "Authorization: Bearer mallory-0123456789"

	req := request{target: "/bound", key: newKey(), body: "x", header: []string{alice}}
	first := p.send(t, req).fresh(t, 201)
	for _, header := range [][]string{{mallory}, nil, {alice, alice}} {
		other := req
		other.header = header
		p.send(t, other).refused(t, 409, "replay_scope")
	}
	p.send(t, req).replays(t, first)

	req = request{target: "/session", key: newKey(), header: []string{"X-Session: 1", alice}}
	first = p.send(t, req).fresh(t, 201)
	req.header = []string{"X-Session: 1", mallory}
	p.send(t, req).replays(t, first)
	req.header = []string{"Cookie: 1", alice}
	p.send(t, req).refused(t, 409, "replay_scope")

	req = request{target: "/open", key: newKey(), header: []string{alice}}
	first = p.send(t, req).fresh(t, 201)
	req.header = []string{mallory}
	p.send(t, req).replays(t, first)
	up.saw(t, 3)
}

func TestAResponseTooLargeToKeep(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		fits, large := strings.Repeat("f", 64<<10), strings.Repeat("0123456789abcdef", 100_000)
		up := newUpstream(t, func(w http.ResponseWriter, r *received) {
			switch string(r.body) {
			case "fits":
				text(201, fits)(w, r)
			case "one more":
				text(201, fits+"f")(w, r)
			default:
				w.Header().Set("Trailer", "X-Sum")
				text(200, large)(w, r)
				w.Header().Set("X-Sum", "12345")
			}
		})
		p := start(t, setup{store: s, upstream: up.url, routes: `  - {name: payments, path: /pay, max_response_body: 64KiB}`})

		req := request{key: newKey(), body: "fits"}
		p.twice(t, req, 201)

		req = request{key: newKey(), body: "one more"}
		if res := p.send(t, req).fresh(t, 201); string(res.body) != fits+"f" {
			t.Errorf("%d bytes came through, want %d", len(res.body), len(fits)+1)
		}
		p.send(t, req).refused(t, 409, "response_not_stored")

		req = request{key: newKey(), body: "large"}
		res := p.send(t, req).fresh(t, 200)
		if string(res.body) != large {
			t.Errorf("%d bytes came through, want %d", len(res.body), len(large))
		}
		if len(res.trailers) != 1 || res.trailers[0].value != "12345" {
			t.Errorf("trailers %q", res.trailers)
		}
		p.send(t, req).refused(t, 409, "response_not_stored")
		req.body = "large, and another"
		p.send(t, req).refused(t, 422, "key_reuse") // it is that first
		up.saw(t, 3)
	})
}

func TestARecordEndsWithItsTTL(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		const ttl = 7 * time.Second
		up, p := startBoth(t, s, created, `  - {name: payments, path: /pay, ttl: 7s, lease: 6s}`)
		req := request{key: newKey(), body: "x"}
		began := time.Now()
		first := p.send(t, req).fresh(t, 201)
		var second *response
		eventually(t, "forgotten", func() bool { // although it is replayed all the time
			second = p.send(t, req)
			if len(second.values(replayHeader)) > 0 {
				second.replays(t, first)
				return false
			}
			return true
		})
		if lived := time.Since(began); lived < ttl {
			t.Errorf("the record lived %v, want %v", lived, ttl)
		}
		second.fresh(t, 201)
		up.saw(t, 2)
	})
}

// An unknown outcome is held for a TTL from its claim; then the key is free.
func TestAnUnknownOutcomeEndsWithItsTTL(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up, p := startBoth(t, s, dropped(), `  - {name: payments, path: /pay, ttl: 8s, lease: 6s}`)
		req := request{key: newKey(), body: "x"}
		p.send(t, req).refused(t, 502, "upstream_failed")
		p.send(t, req).refused(t, 409, "outcome_unknown")
		up.saw(t, 1)
		up.responds(created)
		eventually(t, "free again", func() bool {
			res := p.send(t, req)
			if res.status == 409 {
				res.refused(t, 409, "outcome_unknown")
			}
			return res.status == 201
		})
		up.saw(t, 2)
	})
}

func TestResponsesThatAreNotRecorded(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: default, path: /default}
  - {name: custom, path: /custom, release_statuses: [404, "5xx"]}
  - {name: twice, path: /twice, on_unknown_outcome: release}
  - {name: none, path: /none, release_statuses: [], unknown_statuses: []}`)
	seen := 0
	for target, of := range map[string]struct{ free, unknown, recorded []int }{
		"/default": {free: []int{401, 421, 425, 429}, unknown: []int{502, 503, 504}, recorded: []int{200, 302, 400, 402, 403, 404, 409, 422, 500}},
		"/custom":  {free: []int{404, 500, 503, 599}, recorded: []int{401, 429}},
		"/twice":   {free: []int{502, 504}},
		"/none":    {recorded: []int{401, 421, 429, 502, 503, 504}},
	} {
		for _, status := range slices.Concat(of.free, of.unknown, of.recorded) {
			up.responds(func(w http.ResponseWriter, r *received) {
				w.Header().Set("Retry-After", "7")
				text(status, "no")(w, r)
			})
			req := request{target: target, key: newKey(), body: "x"}
			first := p.send(t, req).fresh(t, status)
			if string(first.body) != "no" || first.get("Retry-After") != "7" {
				t.Errorf("%s %d: the upstream's response came as\n%s", target, status, first)
			}
			seen++
			up.responds(created)
			switch again := p.send(t, req); {
			case slices.Contains(of.free, status):
				again.fresh(t, 201)
				seen++
				p.send(t, req).replays(t, again)
			case slices.Contains(of.unknown, status):
				again.refused(t, 409, "outcome_unknown")
			default:
				again.replays(t, first)
			}
			up.saw(t, seen)
		}
	}
	p.counted(t, map[string]float64{
		`unknown_outcomes_total{cause="gateway",route="default"}`: 3,
		`unknown_outcomes_total{cause="gateway",route="custom"}`:  0,
		`unknown_outcomes_total{cause="gateway",route="twice"}`:   2,
	})
	p.logged(t, `"outcome":"failed"`, `"status":503`, `"unknown":"gateway"`)
}
