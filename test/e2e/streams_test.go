package e2e

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// Event streams of guarded requests.

// events sends one event, stands before the gate, and sends another.
func events(kind string, g *gate) handler {
	return func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Type", kind)
		w.Header().Set("Trailer", "X-Sum")
		_, _ = io.WriteString(w, "one\n\n")
		_ = http.NewResponseController(w).Flush()
		g.pass()
		_, _ = io.WriteString(w, "two\n\n")
		w.Header().Set("X-Sum", "2")
	}
}

// first reads the first event of a response, which comes before the others.
func first(t *testing.T, res *http.Response) {
	t.Helper()
	var event [5]byte
	if _, err := io.ReadFull(res.Body, event[:]); err != nil || string(event[:]) != "one\n\n" {
		t.Fatalf("the first event is %q, %v", event, err)
	}
}

// A stream is recorded while it passes, whether its client stays or leaves.
func TestAStreamIsReplayed(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"text/event-stream; charset=utf-8", "application/x-ndjson"} {
		for protocol, client := range bothClients(t) {
			for _, leaves := range []bool{false, true} {
				g := newGate(t)
				up, p := startBoth(t, memory(), events(kind, g), payments)
				ctx, leave := context.WithCancel(t.Context())
				defer leave()
				req := request{key: newKey(), body: "x"}
				res := p.ask(ctx, t, client, req.key, req.body)
				first(t, res)
				p.send(t, req).refused(t, 409, "in_progress")
				var again *response
				if leaves {
					leave()
					g.open()
					again = p.settled(t, req)
				} else {
					g.open()
					if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != "two\n\n" || res.Trailer.Get("X-Sum") != "2" {
						t.Errorf("%s over %s: then came %q, %v, %v", kind, protocol, rest, res.Trailer, err)
					}
					again = p.send(t, req)
				}
				if string(again.body) != "one\n\ntwo\n\n" || again.get(replayHeader) != "true" || again.get("Content-Type") != kind || len(again.trailers) != 1 {
					t.Errorf("%s over %s, client leaves: %v: the retry got %s", kind, protocol, leaves, again)
				}
				up.saw(t, 1)
			}
		}
	}
}

// Streams that can't be recorded as a whole say why, and are not executed again.
func TestStreamsThatAreNotReplayed(t *testing.T) {
	t.Parallel()
	for protocol, client := range bothClients(t) {
		g, gone := newGate(t), make(chan struct{})
		up := newUpstream(t, func(w http.ResponseWriter, r *received) {
			switch string(r.body) {
			case "silent":
				events("text/event-stream", g)(w, r)
				return
			case "quiet":
				events("text/event-stream", newGate(t))(w, r)
				return
			case "large":
				w.Header().Set("Content-Type", "text/event-stream")
				_, _ = io.WriteString(w, "one\n\n"+strings.Repeat("x", mebibyte))
				return
			}
			w.Header().Set("Content-Type", "text/event-stream")
			for event := "one\n\n"; r.ctx.Err() == nil; event = strings.Repeat(":", 50_000) + "\n\n" {
				_, _ = io.WriteString(w, event)
				_ = http.NewResponseController(w).Flush()
				if string(r.body) == "broken" {
					panic(http.ErrAbortHandler)
				}
				time.Sleep(10 * time.Millisecond)
			}
			close(gone)
		})
		p := start(t, setup{store: memory(), upstream: up.url, upstreams: "response_timeout: 5s", routes: `  - {name: payments, path: /pay, max_response_body: 900KiB}`})
		for body, want := range map[string]struct{ code, detail string }{
			"silent":  {"response_not_stored", "stood still for 5s"},
			"large":   {"response_not_stored", "too large"},
			"endless": {"outcome_unknown", ""},
			"quiet":   {"outcome_unknown", ""},
			"broken":  {"outcome_unknown", ""},
		} {
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			req := request{key: newKey(), body: body}
			res := p.ask(ctx, t, client, req.key, body)
			first(t, res)
			switch body {
			case "silent":
				eventually(t, "free of it", func() bool { return p.metric(t, "idemproxy_buffered_bytes") == 0 })
			case "endless":
				leave()
				receive(t, "notice to the upstream", gone)
				eventually(t, "the record is revised", func() bool { return problemOf(p.settled(t, req)).Code == want.code })
			case "quiet":
				leave()
			default:
				if _, err := io.ReadAll(res.Body); (err == nil) != (body == "large") {
					t.Errorf("%s over %s: the client saw the end: %v", body, protocol, err)
				}
			}
			if again := p.settled(t, req).refused(t, 409, want.code); !strings.Contains(again.Detail, want.detail) {
				t.Errorf("%s over %s: the retry got %q", body, protocol, again.Detail)
			}
			if body == "silent" {
				g.open()
				if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != "two\n\n" {
					t.Errorf("%s over %s: then came %q, %v", body, protocol, rest, err)
				}
			}
			if want.detail != "" {
				p.logged(t, `"outcome":"executed"`, `"not_kept":"`, want.detail)
			}
		}
		p.counted(t, map[string]float64{`unknown_outcomes_total{cause="timeout",route="payments"}`: 2})
		up.saw(t, 5)
	}
}

// A client that pauses for longer than the service may is no reason to forget a stream.
func TestAStreamWaitsForItsClient(t *testing.T) {
	t.Parallel()
	body := "one\n\n" + strings.Repeat("x", 16*mebibyte) // more than connections take
	up := newUpstream(t, func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, body)
	})
	p := start(t, setup{store: memory(), upstream: up.url, upstreams: "response_timeout: 5s", routes: `  - {name: payments, path: /pay, max_response_body: 17MiB}`})
	for _, client := range bothClients(t) {
		req := request{key: newKey(), body: "x"}
		res := p.ask(t.Context(), t, client, req.key, req.body)
		first(t, res)
		time.Sleep(6 * time.Second)
		if rest, err := io.ReadAll(res.Body); err != nil || len(rest) != len(body)-5 {
			t.Fatalf("%d bytes, %v", len(rest), err)
		}
		if again := p.send(t, req); string(again.body) != body {
			t.Errorf("the retry got %.300s", again)
		}
	}
	up.saw(t, 2)
}
