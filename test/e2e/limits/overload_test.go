package limits

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Past limits.max_concurrent a request is refused, and its key is as new afterwards.
func TestBoundedNumberOfGuardedRequests(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Method == "POST" {
			g.Wait()
		}
		harness.Created(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(harness.PaymentsRoute, "max_concurrent: 2")})
	one, two := harness.Request{Key: harness.NewKey(), Body: "1"}, harness.Request{Key: harness.NewKey(), Body: "2"}
	first, second := p.SendAsync(one), p.SendAsync(two)
	g.AwaitArrival(t)
	g.AwaitArrival(t)
	three := harness.Request{Key: harness.NewKey(), Body: "3"}
	p.Send(t, three).WantRejected(t, 503, "overloaded")
	p.Send(t, harness.Request{Method: "GET", Target: "/pay"}).WantFresh(t, 201) // it is not guarded
	up.WantExecutions(t, 3)
	g.Open()
	first.Wait(t).WantFresh(t, 201)
	second.Wait(t).WantFresh(t, 201)
	three.Body = "what the proxy never saw"
	harness.Eventually(t, "room", func() bool { return p.Send(t, three).Status == 201 })
	up.WantExecutions(t, 4)
}

// The same past limits.max_buffered_bytes.
func TestBoundedBytesOfRequests(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), harness.WithLimits(`  - {name: payments, path: /pay, max_request_body: 48KiB}`, "max_buffered_bytes: 64KiB"))
	body := strings.Repeat("x", 40<<10)
	running := p.SendAsync(harness.Request{Key: harness.NewKey(), Body: body})
	g.AwaitArrival(t)
	req := harness.Request{Key: harness.NewKey(), Body: body}
	p.Send(t, req).WantRejected(t, 503, "overloaded")
	chunked := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Transfer-Encoding: chunked"}, Body: "a000\r\n" + body + "\r\n0\r\n\r\n"}
	p.Send(t, chunked).WantRejected(t, 503, "overloaded")
	small := p.SendAsync(harness.Request{Key: harness.NewKey(), Body: "small"})
	g.AwaitArrival(t)
	g.Open()
	running.Wait(t).WantFresh(t, 201)
	small.Wait(t).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0}) // room is given back after the response
	p.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

// What clients announce and don't send takes no room.
func TestBoundedBytesAreThoseThatCame(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.WithLimits(`  - {name: payments, path: /pay, max_request_body: 400KiB}`, "max_buffered_bytes: 512KiB"))
	for range 20 {
		head := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Content-Length: 400000"}, Body: "it begins"}
		p.Open(t, head)
	}
	harness.Eventually(t, "holding something of each", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") >= 20*4096 })
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 200<<10)}).WantFresh(t, 201)
}

// A response for which there is no room is delivered, and not stored.
func TestBoundedBytesOfResponses(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", 10_000)
	for _, how := range []string{"with its length", "without"} {
		up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			if how == "with its length" {
				w.Header().Set("Content-Length", strconv.Itoa(len(large)))
			}
			_, _ = io.WriteString(w, large)
		})
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(`  - {name: payments, path: /pay, max_request_body: 64KiB}`, "max_buffered_bytes: 100KiB")})
		req := harness.Request{Key: harness.NewKey(), Body: how}
		if got := p.Send(t, req).WantFresh(t, 200); string(got.Body) != large {
			t.Errorf("%s: %d bytes came through, want %d", how, len(got.Body), len(large))
		}
		p.Send(t, req).WantRejected(t, 409, "response_not_stored")
		up.WantExecutions(t, 1)
		harness.Eventually(t, "free of it", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
	}
}

// A recorded response takes room for as long as its client takes to read it: four parts, if it is large.
func TestBoundedBytesOfReplays(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", harness.MiB)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Length", strconv.Itoa(len(large)))
		_, _ = io.WriteString(w, large)
	}, harness.WithLimits(`  - {name: payments, path: /pay, max_response_body: 17MiB}`, "max_buffered_bytes: 2MiB"))
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantFresh(t, 200)
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0}) // room is given back after the response
	first, second := p.Open(t, req), p.Open(t, req)
	harness.Eventually(t, "holding both", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 2*4*240<<10 })
	p.Send(t, req).WantRejected(t, 503, "overloaded")
	first.Close()
	second.Close()
	harness.Eventually(t, "room", func() bool { return p.Send(t, req).Status == 200 })
	up.WantExecutions(t, 1)
}

// An upstream that falls silent in the middle of a large response is waited for as long as the
// client listens, and not for ever on behalf of one that is gone.
func TestBoundedWaitForASilentUpstream(t *testing.T) {
	t.Parallel()
	for _, status := range []int{200, 429} { // recorded, and released
		t.Run(strconv.Itoa(status), func(t *testing.T) { t.Parallel(); testWaitForASilentUpstream(t, status) })
	}
}

func testWaitForASilentUpstream(t *testing.T, status int) {
	gone := make(chan struct{})
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if string(r.Body) == "large" {
			defer close(gone)
			w.WriteHeader(status)
			_, _ = w.Write(make([]byte, 200<<10))
			_ = http.NewResponseController(w).Flush()
		}
		<-r.Ctx.Done()
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 6s", Routes: `  - {name: payments, path: /pay, max_response_body: 64KiB}`})
	ctx, leave := context.WithCancel(t.Context())
	res := p.PostKey(ctx, t, harness.HTTPClients(t)["HTTP/1.1"], harness.NewKey(), "large")
	if _, err := io.ReadFull(res.Body, make([]byte, 200<<10)); err != nil {
		t.Fatal(err)
	}
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 504, "upstream_timeout") // and it began later
	select {
	case <-gone:
		t.Error("the upstream was cut off under a client that listens")
	default:
	}
	leave()
	harness.Receive(t, "end of the upstream's request", gone)
}
