package streams

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// Event streams of guarded requests.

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
		for protocol, client := range harness.HTTPClients(t) {
			for _, leaves := range []bool{false, true} {
				g := harness.NewGate(t)
				up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.TwoEvents(kind, g), harness.PaymentsRoute)
				ctx, leave := context.WithCancel(t.Context())
				defer leave()
				req := harness.Request{Key: harness.NewKey(), Body: "x"}
				res := p.PostKey(ctx, t, client, req.Key, req.Body)
				first(t, res)
				p.Send(t, req).WantRejected(t, 409, "in_progress")
				var again *harness.Response
				if leaves {
					leave()
					g.Open()
					again = p.SendUntilFinal(t, req)
				} else {
					g.Open()
					if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != "two\n\n" || res.Trailer.Get("X-Sum") != "2" {
						t.Errorf("%s over %s: then came %q, %v, %v", kind, protocol, rest, res.Trailer, err)
					}
					again = p.Send(t, req)
				}
				if string(again.Body) != "one\n\ntwo\n\n" || again.Get(harness.ReplayHeader) != "true" || again.Get("Content-Type") != kind || len(again.Trailers) != 1 {
					t.Errorf("%s over %s, client leaves: %v: the retry got %s", kind, protocol, leaves, again)
				}
				up.WantExecutions(t, 1)
			}
		}
	}
}

// Streams that can't be recorded as a whole say why, and are not executed again.
func TestStreamsThatAreNotReplayed(t *testing.T) {
	t.Parallel()
	for protocol, client := range harness.HTTPClients(t) {
		g, gone := harness.NewGate(t), make(chan struct{})
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			switch string(r.Body) {
			case "silent":
				harness.TwoEvents("text/event-stream", g)(w, r)
				return
			case "quiet":
				harness.TwoEvents("text/event-stream", harness.NewGate(t))(w, r)
				return
			case "large":
				w.Header().Set("Content-Type", "text/event-stream")
				_, _ = io.WriteString(w, "one\n\n"+strings.Repeat("x", harness.MiB))
				return
			}
			w.Header().Set("Content-Type", "text/event-stream")
			for event := "one\n\n"; r.Ctx.Err() == nil; event = strings.Repeat(":", 50_000) + "\n\n" {
				_, _ = io.WriteString(w, event)
				_ = http.NewResponseController(w).Flush()
				if string(r.Body) == "broken" {
					panic(http.ErrAbortHandler)
				}
				time.Sleep(10 * time.Millisecond)
			}
			close(gone)
		})
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 5s", Routes: `  - {name: payments, path: /pay, max_response_body: 900KiB}`})
		for body, want := range map[string]struct{ code, detail string }{
			"silent":  {"response_not_stored", "stood still for 5s"},
			"large":   {"response_not_stored", "too large"},
			"endless": {"outcome_unknown", ""},
			"quiet":   {"outcome_unknown", ""},
			"broken":  {"outcome_unknown", ""},
		} {
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			req := harness.Request{Key: harness.NewKey(), Body: body}
			res := p.PostKey(ctx, t, client, req.Key, body)
			first(t, res)
			switch body {
			case "silent":
				harness.Eventually(t, "free of it", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
			case "endless":
				leave()
				harness.Receive(t, "notice to the upstream", gone)
				harness.Eventually(t, "the record is revised", func() bool { return harness.ParseProblem(p.SendUntilFinal(t, req)).Code == want.code })
			case "quiet":
				leave()
			default:
				if _, err := io.ReadAll(res.Body); (err == nil) != (body == "large") {
					t.Errorf("%s over %s: the client saw the end: %v", body, protocol, err)
				}
			}
			if again := p.SendUntilFinal(t, req).WantRejected(t, 409, want.code); !strings.Contains(again.Detail, want.detail) {
				t.Errorf("%s over %s: the retry got %q", body, protocol, again.Detail)
			}
			if body == "silent" {
				g.Open()
				if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != "two\n\n" {
					t.Errorf("%s over %s: then came %q, %v", body, protocol, rest, err)
				}
			}
			if want.detail != "" {
				p.AwaitLog(t, `"outcome":"executed"`, `"not_stored":"`, want.detail)
			}
		}
		p.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="timeout",route="payments"}`: 2})
		up.WantExecutions(t, 5)
	}
}

// A client that pauses for longer than the service may is no reason to forget a stream.
func TestAStreamWaitsForItsClient(t *testing.T) {
	t.Parallel()
	body := "one\n\n" + strings.Repeat("x", 16*harness.MiB) // more than connections take
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, body)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 5s", Routes: `  - {name: payments, path: /pay, max_response_body: 17MiB}`})
	for _, client := range harness.HTTPClients(t) {
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		res := p.PostKey(t.Context(), t, client, req.Key, req.Body)
		first(t, res)
		time.Sleep(6 * time.Second)
		if rest, err := io.ReadAll(res.Body); err != nil || len(rest) != len(body)-5 {
			t.Fatalf("%d bytes, %v", len(rest), err)
		}
		if again := p.Send(t, req); string(again.Body) != body {
			t.Errorf("the retry got %.300s", again)
		}
	}
	up.WantExecutions(t, 2)
}
