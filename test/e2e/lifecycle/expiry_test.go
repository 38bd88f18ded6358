package lifecycle

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests the expose_expiry setting.

const (
	expiresHeader      = "Idempotency-Expires"
	originalDateHeader = "X-Idempotent-Original-Date"
)

// headerDate parses the named header, which must occur exactly once, as an HTTP date.
func headerDate(t *testing.T, r *harness.Response, name string) time.Time {
	t.Helper()
	if len(r.Values(name)) != 1 {
		t.Fatalf("got %d %s headers, want 1:\n%s", len(r.Values(name)), name, r)
	}
	at, err := time.Parse(http.TimeFormat, r.Get(name))
	if err != nil {
		t.Fatal(err)
	}
	return at
}

// wantTimeBetween checks that a time is in the range [from, to], allowing for the one-second
// resolution of HTTP dates.
func wantTimeBetween(t *testing.T, what string, at, from, to time.Time) {
	t.Helper()
	if at.Before(from.Add(-2*time.Second)) || at.After(to.Add(time.Second)) {
		t.Errorf("%s is %v, want it between %v and %v", what, at, from, to)
	}
}

func wantNoExpiryHeaders(t *testing.T, r *harness.Response) {
	t.Helper()
	if len(r.Values(expiresHeader))+len(r.Values(originalDateHeader)) > 0 {
		t.Errorf("unexpected expiry headers:\n%s", r)
	}
}

func TestExposeExpiry(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		forged := func(status int, body string) harness.Handler {
			return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
				w.Header().Set(expiresHeader, "Thu, 01 Jan 1970 00:00:00 GMT")
				w.Header().Add(originalDateHeader, "long ago")
				w.Header().Add(originalDateHeader, "longer ago")
				harness.Text(status, body)(w, r)
			}
		}
		up, p := harness.StartWithUpstream(t, s, forged(201, "ok"), `
  - {name: told, path: /pay, ttl: 2h, expose_expiry: true, max_response_body: 1KiB}
  - {name: optional, path: /optional, missing_header: pass-through, expose_expiry: true}
  - {name: untold, path: /untold}`)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		before := time.Now()
		first := p.Send(t, req)
		after := time.Now()
		if first.Status != 201 || len(first.Values(originalDateHeader)) > 0 {
			t.Fatalf("got\n%s\nwant a 201 without %s", first, originalDateHeader)
		}
		expiry := headerDate(t, first, expiresHeader)
		wantTimeBetween(t, "expiry", expiry, before.Add(2*time.Hour), after.Add(2*time.Hour))

		harness.Eventually(t, "the clock to reach the next second", func() bool { return time.Now().Unix() > after.Unix() })
		replayStart := time.Now()
		replay := p.Send(t, req)
		// The store's timestamps can be off by as much as the combined duration of the two
		// requests.
		slack := after.Sub(before) + time.Since(replayStart)
		replay.WantEqual(t, first, harness.ReplayHeader, expiresHeader, originalDateHeader)
		wantTimeBetween(t, "expiry of the replay", headerDate(t, replay, expiresHeader), expiry.Add(-slack), expiry.Add(slack))
		wantTimeBetween(t, "original date", headerDate(t, replay, originalDateHeader), before, after)
		if headerDate(t, replay, originalDateHeader).After(after) {
			t.Errorf("got %s %s, want no later than %v", originalDateHeader, replay.Get(originalDateHeader), after)
		}

		// Unrecorded responses and the proxy's own errors have no expiry headers, even if the
		// upstream sets them.
		up.SetHandler(forged(429, "later"))
		wantNoExpiryHeaders(t, p.Send(t, harness.Request{Key: harness.NewKey()}))
		up.SetHandler(forged(200, strings.Repeat("x", 2000)))
		req = harness.Request{Key: harness.NewKey()}
		wantNoExpiryHeaders(t, p.Send(t, req))
		wantNoExpiryHeaders(t, p.Send(t, req))
		wantNoExpiryHeaders(t, p.Send(t, harness.Request{Target: "/optional"}))
		wantNoExpiryHeaders(t, p.Send(t, harness.Request{}))

		// Without expose_expiry, the upstream's headers pass through unchanged.
		req = harness.Request{Target: "/untold", Key: harness.NewKey()}
		unexposed := p.Send(t, req)
		if unexposed.Get(expiresHeader) != "Thu, 01 Jan 1970 00:00:00 GMT" || len(unexposed.Values(originalDateHeader)) != 2 {
			t.Errorf("got\n%s\nwant the upstream's expiry headers unchanged", unexposed)
		}
		p.Send(t, req).WantReplayOf(t, unexposed)
	})
}
