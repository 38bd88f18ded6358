package streams

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// With the default in_flight, a stream can be followed from its first event, but only after its
// client has left.
func TestRetryReattachesToStream(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		second := harness.NewGate(t)
		end := harness.NewGate(t)
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			harness.TwoEvents("text/event-stream", second)(w, r)
			_ = http.NewResponseController(w).Flush()
			end.Wait()
		})
		// With this lease, the only renewal is the mark of the disconnect.
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, lease: 1h}`}
		instances := []*harness.Proxy{harness.Start(t, cfg)}
		if s.Shared {
			instances = append(instances, harness.Start(t, cfg))
		}
		client := harness.HTTPClients(t)["HTTP/1.1"]
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		ctx, disconnect := context.WithCancel(t.Context())
		defer disconnect()
		readFirstEvent(t, instances[0].PostKey(ctx, t, client, req.Key, req.Body))
		for _, p := range instances {
			p.Send(t, req).WantRejected(t, 409, "in_progress")
		}

		disconnect()
		instances[0].AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
		var followers []*http.Response
		for _, p := range instances {
			res := p.PostKey(t.Context(), t, client, req.Key, req.Body)
			readFirstEvent(t, res)
			followers = append(followers, res)
		}
		second.Open()
		for _, res := range followers {
			var event [5]byte
			if _, err := io.ReadFull(res.Body, event[:]); err != nil || string(event[:]) != "two\n\n" {
				t.Fatalf("got %q and error %v, want the second event before the stream ends", event, err)
			}
		}
		end.Open()
		for _, res := range followers {
			if rest, err := io.ReadAll(res.Body); err != nil || len(rest) > 0 || res.Trailer.Get("X-Sum") != "2" {
				t.Errorf("got remainder %q, trailers %v and error %v, want only X-Sum: 2", rest, res.Trailer, err)
			}
		}
		up.WantExecutions(t, 1)
	})
}

func TestFollowersLeaveMemoryForOtherStreams(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.TwoEvents("text/event-stream", g))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Limits: "max_buffered_bytes: 4MiB"})
	client, followed := harness.HTTPClients(t)["HTTP/1.1"], harness.NewKey()
	readFirstEvent(t, p.PostKey(t.Context(), t, client, followed, "x"))
	followers := 0
	for p.PostKey(t.Context(), t, client, followed, "x").StatusCode == http.StatusOK {
		if followers++; followers == 100 {
			t.Fatal("followers are not limited")
		}
	}
	if followers == 0 {
		t.Fatal("no request could follow the stream")
	}

	large := strings.Repeat("data: event\n\n", 15000)
	up.SetHandler(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, large)
	})
	other := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, other).WantFresh(t, 200)
	g.Open()
	p.AwaitInFlight(t, 0)
	if res := p.Send(t, other); res.Status != 200 || string(res.Body) != large {
		t.Errorf("got status %d and %d bytes, want a replay of the other stream", res.Status, len(res.Body))
	}
	up.WantExecutions(t, 2)
}
