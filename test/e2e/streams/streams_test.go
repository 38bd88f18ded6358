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

// readFirstEvent reads and checks the first event of a harness.TwoEvents response.
func readFirstEvent(t *testing.T, res *http.Response) {
	t.Helper()
	var event [5]byte
	if _, err := io.ReadFull(res.Body, event[:]); err != nil || string(event[:]) != "one\n\n" {
		t.Fatalf("first event = %q, %v; want %q", event, err, "one\n\n")
	}
}

// TestStreamIsReplayed verifies that a stream is recorded during delivery, even if its client
// disconnects.
func TestStreamIsReplayed(t *testing.T) {
	t.Parallel()
	for _, contentType := range []string{"text/event-stream; charset=utf-8", "application/x-ndjson"} {
		for protocol, client := range harness.HTTPClients(t) {
			for _, disconnects := range []bool{false, true} {
				g := harness.NewGate(t)
				up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.TwoEvents(contentType, g), harness.PaymentsRoute)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				req := harness.Request{Key: harness.NewKey(), Body: "x"}
				res := p.PostKey(ctx, t, client, req.Key, req.Body)
				readFirstEvent(t, res)
				p.Send(t, req).WantRejected(t, 409, "in_progress")
				var retry *harness.Response
				if disconnects {
					cancel()
					g.Open()
					retry = p.SendUntilFinal(t, req)
				} else {
					g.Open()
					if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != "two\n\n" || res.Trailer.Get("X-Sum") != "2" {
						t.Errorf("%s over %s: got remainder %q, trailers %v and error %v, want the second event and X-Sum: 2", contentType, protocol, rest, res.Trailer, err)
					}
					retry = p.Send(t, req)
				}
				if string(retry.Body) != "one\n\ntwo\n\n" || retry.Get(harness.ReplayHeader) != "true" || retry.Get("Content-Type") != contentType || len(retry.Trailers) != 1 {
					t.Errorf("%s over %s (client disconnects: %v): retry got %s, want a full replay", contentType, protocol, disconnects, retry)
				}
				up.WantExecutions(t, 1)
			}
		}
	}
}

// TestUnrecordableStreams verifies that if a stream can't be recorded completely, a retry is not
// executed. Instead, it gets a rejection that explains why the stream was not recorded.
func TestUnrecordableStreams(t *testing.T) {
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
			"silent":  {"response_not_stored", "idle for 5s"},
			"large":   {"response_not_stored", "too large"},
			"endless": {"outcome_unknown", ""},
			"quiet":   {"outcome_unknown", ""},
			"broken":  {"outcome_unknown", ""},
		} {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			req := harness.Request{Key: harness.NewKey(), Body: body}
			res := p.PostKey(ctx, t, client, req.Key, body)
			readFirstEvent(t, res)
			switch body {
			case "silent":
				harness.Eventually(t, "the stream's buffer is released", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
			case "endless":
				cancel()
				harness.Receive(t, "cancellation of the upstream request", gone)
				harness.Eventually(t, "the outcome is marked unknown", func() bool { return harness.ParseProblem(p.SendUntilFinal(t, req)).Code == want.code })
			case "quiet":
				cancel()
			default:
				if _, err := io.ReadAll(res.Body); (err == nil) != (body == "large") {
					t.Errorf("%s over %s: got read error %v, want an error only for a broken stream", body, protocol, err)
				}
			}
			if retry := p.SendUntilFinal(t, req).WantRejected(t, 409, want.code); !strings.Contains(retry.Detail, want.detail) {
				t.Errorf("%s over %s: detail = %q, want it to contain %q", body, protocol, retry.Detail, want.detail)
			}
			if body == "silent" {
				g.Open()
				if rest, err := io.ReadAll(res.Body); err != nil || string(rest) != "two\n\n" {
					t.Errorf("%s over %s: got remainder %q and error %v, want the second event", body, protocol, rest, err)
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

// TestPausedClientDoesNotTimeOutStream verifies that a stream is still recorded if its client stops
// reading for longer than upstream.response_timeout.
func TestPausedClientDoesNotTimeOutStream(t *testing.T) {
	t.Parallel()
	body := "one\n\n" + strings.Repeat("x", 16*harness.MiB) // more than the connection can buffer
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, body)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 5s", Routes: `  - {name: payments, path: /pay, max_response_body: 17MiB}`})
	for _, client := range harness.HTTPClients(t) {
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		res := p.PostKey(t.Context(), t, client, req.Key, req.Body)
		readFirstEvent(t, res)
		time.Sleep(6 * time.Second)
		if rest, err := io.ReadAll(res.Body); err != nil || len(rest) != len(body)-5 {
			t.Fatalf("got %d bytes and error %v, want %d bytes", len(rest), err, len(body)-5)
		}
		if retry := p.Send(t, req); string(retry.Body) != body {
			t.Errorf("retry: got %.300s, want a full replay", retry)
		}
	}
	up.WantExecutions(t, 2)
}
