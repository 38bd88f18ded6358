package smoke

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests the states of a key and the transitions between them.

func TestRequestExecutesOnceAndIsReplayed(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
		req := harness.Request{Key: harness.NewKey(), Body: `{"amount":100}`}

		first := p.Send(t, req).WantFresh(t, 201)
		if string(first.Body) != `{"execution":1}` {
			t.Fatalf("got body %q, want the first execution's", first.Body)
		}
		for range 3 {
			p.Send(t, req).WantReplayOf(t, first)
		}
		up.WantExecutions(t, 1)

		req.Key = harness.NewKey()
		p.Send(t, req).WantFresh(t, 201)
		up.WantExecutions(t, 2)
	})
}

func TestRetryIsRejectedWhileInProgress(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Created), harness.PaymentsRoute)
		req := harness.Request{Key: harness.NewKey(), Body: `{"amount":100}`}

		running := p.SendAsync(req)
		g.AwaitArrival(t)
		p.Send(t, req).WantRejected(t, 409, "in_progress")
		other := req
		other.Body, other.Header = `{"amount":999}`, []string{"Authorization: Bearer somebody-else-entirely"}
		// in_progress takes precedence over body and credential mismatches
		p.Send(t, other).WantRejected(t, 409, "in_progress")

		g.Open()
		first := running.Wait(t).WantFresh(t, 201)
		p.Send(t, req).WantReplayOf(t, first)
		up.WantExecutions(t, 1)
	})
}

// TestKeyReuseIsRejected reuses a key with a different body and with a different method.
// TestFingerprintEquivalence in package keys covers the other parts of the fingerprint.
func TestKeyReuseIsRejected(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: orders, path: /orders}
  - {name: old, path: /old, mismatch_status: 409}`)
	for target, status := range map[string]int{"/orders": 422, "/old": 409} {
		req := harness.Request{Key: harness.NewKey(), Target: target, Body: `{"amount":100}`}
		first := p.Send(t, req).WantFresh(t, 201)
		p.Send(t, harness.Request{Key: req.Key, Target: target, Body: `{"amount":101}`}).WantRejected(t, status, "key_reuse")
		p.Send(t, harness.Request{Key: req.Key, Target: target, Body: req.Body, Method: "PUT"}).WantRejected(t, status, "key_reuse")
		p.Send(t, req).WantReplayOf(t, first)
	}
	up.WantExecutions(t, 2)
}

func TestReplayRequiresSameCredentials(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: bound, path: /bound}
  - {name: session, path: /session, replay_scope_headers: [Cookie, X-Session]}
  - {name: open, path: /open, replay_scope_headers: []}`)
	alice, mallory := "Authorization: Bearer alice-0123456789", "Authorization: Bearer mallory-0123456789"

	req := harness.Request{Target: "/bound", Key: harness.NewKey(), Body: "x", Header: []string{alice}}
	first := p.Send(t, req).WantFresh(t, 201)
	for _, header := range [][]string{{mallory}, nil, {alice, alice}} {
		other := req
		other.Header = header
		p.Send(t, other).WantRejected(t, 409, "replay_scope")
	}
	p.Send(t, req).WantReplayOf(t, first)

	req = harness.Request{Target: "/session", Key: harness.NewKey(), Header: []string{"X-Session: 1", alice}}
	first = p.Send(t, req).WantFresh(t, 201)
	req.Header = []string{"X-Session: 1", mallory}
	p.Send(t, req).WantReplayOf(t, first)
	req.Header = []string{"Cookie: 1", alice}
	p.Send(t, req).WantRejected(t, 409, "replay_scope")

	req = harness.Request{Target: "/open", Key: harness.NewKey(), Header: []string{alice}}
	first = p.Send(t, req).WantFresh(t, 201)
	req.Header = []string{mallory}
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 3)
}

func TestResponseTooLargeToRecord(t *testing.T) {
	t.Parallel()
	fits, large := strings.Repeat("f", 64<<10), strings.Repeat("0123456789abcdef", 100_000)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		switch string(r.Body) {
		case "fits":
			harness.Text(201, fits)(w, r)
		case "one more":
			harness.Text(201, fits+"f")(w, r)
		default:
			w.Header().Set("Trailer", "X-Sum")
			harness.Text(200, large)(w, r)
			w.Header().Set("X-Sum", "12345")
		}
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, max_response_body: 64KiB}`})

	req := harness.Request{Key: harness.NewKey(), Body: "fits"}
	p.SendAndReplay(t, req, 201)

	req = harness.Request{Key: harness.NewKey(), Body: "one more"}
	if res := p.Send(t, req).WantFresh(t, 201); string(res.Body) != fits+"f" {
		t.Errorf("got %d bytes, want %d", len(res.Body), len(fits)+1)
	}
	p.Send(t, req).WantRejected(t, 409, "response_not_stored")

	req = harness.Request{Key: harness.NewKey(), Body: "large"}
	res := p.Send(t, req).WantFresh(t, 200)
	if string(res.Body) != large {
		t.Errorf("got %d bytes, want %d", len(res.Body), len(large))
	}
	if len(res.Trailers) != 1 || res.Trailers[0].Value != "12345" {
		t.Errorf("got trailers %q, want X-Sum: 12345", res.Trailers)
	}
	p.Send(t, req).WantRejected(t, 409, "response_not_stored")
	req.Body = "large, and another"
	// key_reuse takes precedence over response_not_stored
	p.Send(t, req).WantRejected(t, 422, "key_reuse")
	up.WantExecutions(t, 3)
}

func TestRecordExpires(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		const ttl = 7 * time.Second
		up, p := harness.StartWithUpstream(t, s, harness.Created, `  - {name: payments, path: /pay, ttl: 7s, lease: 6s}`)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		start := time.Now()
		first := p.Send(t, req).WantFresh(t, 201)
		var second *harness.Response
		harness.Eventually(t, "the record to expire", func() bool { // replays must not extend the TTL
			second = p.Send(t, req)
			if len(second.Values(harness.ReplayHeader)) > 0 {
				second.WantReplayOf(t, first)
				return false
			}
			return true
		})
		if elapsed := time.Since(start); elapsed < ttl {
			t.Errorf("record expired after %v, want at least %v", elapsed, ttl)
		}
		second.WantFresh(t, 201)
		up.WantExecutions(t, 2)
	})
}

// TestUnknownOutcomeExpires verifies that a key with an unknown outcome is held for unknown_ttl and
// then becomes free.
func TestUnknownOutcomeExpires(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up, p := harness.StartWithUpstream(t, s, harness.DropConnection(), `  - {name: payments, path: /pay, ttl: 8s, unknown_ttl: 8s, lease: 6s}`)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		p.Send(t, req).WantRejected(t, 502, "upstream_failed")
		p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
		up.WantExecutions(t, 1)
		up.SetHandler(harness.Created)
		harness.Eventually(t, "the key to expire", func() bool {
			res := p.Send(t, req)
			if res.Status == 409 {
				res.WantRejected(t, 409, "outcome_unknown")
			}
			return res.Status == 201
		})
		up.WantExecutions(t, 2)
	})
}

func TestReleaseAndUnknownStatuses(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: default, path: /default}
  - {name: custom, path: /custom, release_statuses: [404, "5xx"]}
  - {name: twice, path: /twice, on_unknown_outcome: release}
  - {name: none, path: /none, release_statuses: [], unknown_statuses: []}`)
	executions := 0
	for target, statuses := range map[string]struct{ free, unknown, recorded []int }{
		"/default": {free: []int{401, 421, 425, 429}, unknown: []int{502, 503, 504}, recorded: []int{200, 302, 400, 402, 403, 404, 409, 422, 500}},
		"/custom":  {free: []int{404, 500, 503, 599}, recorded: []int{401, 429}},
		"/twice":   {free: []int{502, 504}},
		"/none":    {recorded: []int{401, 421, 429, 502, 503, 504}},
	} {
		for _, status := range slices.Concat(statuses.free, statuses.unknown, statuses.recorded) {
			up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
				w.Header().Set("Retry-After", "7")
				harness.Text(status, "no")(w, r)
			})
			req := harness.Request{Target: target, Key: harness.NewKey(), Body: "x"}
			first := p.Send(t, req).WantFresh(t, status)
			if string(first.Body) != "no" || first.Get("Retry-After") != "7" {
				t.Errorf("%s %d: got\n%s\nwant the upstream's response unchanged", target, status, first)
			}
			executions++
			up.SetHandler(harness.Created)
			switch again := p.Send(t, req); {
			case slices.Contains(statuses.free, status):
				again.WantFresh(t, 201)
				executions++
				p.Send(t, req).WantReplayOf(t, again)
			case slices.Contains(statuses.unknown, status):
				again.WantRejected(t, 409, "outcome_unknown")
			default:
				again.WantReplayOf(t, first)
			}
			up.WantExecutions(t, executions)
		}
	}
	p.AwaitMetrics(t, map[string]float64{
		`unknown_outcomes_total{cause="gateway",route="default"}`: 3,
		`unknown_outcomes_total{cause="gateway",route="custom"}`:  0,
		`unknown_outcomes_total{cause="gateway",route="twice"}`:   2,
	})
	p.AwaitLog(t, `"outcome":"failed"`, `"status":503`, `"unknown":"gateway"`)
}

func TestReplayedErrorEndsRetries(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	cases := []struct {
		status         int
		sent, replayed string
	}{{500, "true", "false"}, {409, "True", "false"}, {500, "", ""}, {500, "false", "false"}, {202, "true", "true"}}
	for _, tc := range cases {
		up.SetHandler(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			if tc.sent != "" {
				w.Header().Set("X-Should-Retry", tc.sent)
			}
			w.WriteHeader(tc.status)
		})
		req := harness.Request{Key: harness.NewKey()}
		first, replay := p.Send(t, req).WantFresh(t, tc.status), p.Send(t, req)
		replay.WantEqual(t, first, harness.ReplayHeader, "X-Should-Retry")
		if a, b := first.Get("X-Should-Retry"), replay.Get("X-Should-Retry"); a != tc.sent || b != tc.replayed {
			t.Errorf("status %d: got X-Should-Retry %q and then %q, want %q and %q", tc.status, a, b, tc.sent, tc.replayed)
		}
	}
	up.WantExecutions(t, len(cases))
}
