package lifecycle

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// These tests are about expose_expiry.

const (
	expires  = "Idempotency-Expires"
	original = "X-Idempotent-Original-Date"
)

// dateOf is the only value of a header, which must be an HTTP date.
func dateOf(t *testing.T, r *harness.Response, name string) time.Time {
	t.Helper()
	if len(r.Values(name)) != 1 {
		t.Fatalf("%s is there %d times:\n%s", name, len(r.Values(name)), r)
	}
	at, err := time.Parse(http.TimeFormat, r.Get(name))
	if err != nil {
		t.Fatal(err)
	}
	return at
}

// within checks that a date is between two instants, to its second.
func within(t *testing.T, what string, at, from, to time.Time) {
	t.Helper()
	if at.Before(from.Add(-2*time.Second)) || at.After(to.Add(time.Second)) {
		t.Errorf("%s is %v, want it between %v and %v", what, at, from, to)
	}
}

func wantNoStatus(t *testing.T, r *harness.Response) {
	t.Helper()
	if len(r.Values(expires))+len(r.Values(original)) > 0 {
		t.Errorf("the response tells of a record:\n%s", r)
	}
}

func TestClientsSeeUntilWhenAResponseIsKept(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		forged := func(status int, body string) harness.Handler {
			return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
				w.Header().Set(expires, "Thu, 01 Jan 1970 00:00:00 GMT")
				w.Header().Add(original, "long ago")
				w.Header().Add(original, "longer ago")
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
		if first.Status != 201 || len(first.Values(original)) > 0 {
			t.Fatalf("the first response is\n%s", first)
		}
		until := dateOf(t, first, expires)
		within(t, "the end", until, before.Add(2*time.Hour), after.Add(2*time.Hour))

		harness.Eventually(t, "another second", func() bool { return time.Now().Unix() > after.Unix() })
		asked := time.Now()
		again := p.Send(t, req)
		took := after.Sub(before) + time.Since(asked) // the store read its clock somewhere in there
		again.WantEqual(t, first, harness.ReplayHeader, expires, original)
		within(t, "the end, on a replay", dateOf(t, again, expires), until.Add(-took), until.Add(took))
		within(t, "the original date", dateOf(t, again, original), before, after)
		if dateOf(t, again, original).After(after) {
			t.Errorf("%s is %s, and the response came at %v", original, again.Get(original), after)
		}

		// What is not kept, or not a response of the upstream, carries none, whoever says so.
		up.SetHandler(forged(429, "later"))
		wantNoStatus(t, p.Send(t, harness.Request{Key: harness.NewKey()}))
		up.SetHandler(forged(200, strings.Repeat("x", 2000)))
		req = harness.Request{Key: harness.NewKey()}
		wantNoStatus(t, p.Send(t, req))
		wantNoStatus(t, p.Send(t, req))
		wantNoStatus(t, p.Send(t, harness.Request{Target: "/optional"}))
		wantNoStatus(t, p.Send(t, harness.Request{}))

		// Without the switch the headers are the upstream's.
		req = harness.Request{Target: "/untold", Key: harness.NewKey()}
		untold := p.Send(t, req)
		if untold.Get(expires) != "Thu, 01 Jan 1970 00:00:00 GMT" || len(untold.Values(original)) != 2 {
			t.Errorf("the upstream's headers came as\n%s", untold)
		}
		p.Send(t, req).WantReplayOf(t, untold)
	})
}
