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

// TestMaxConcurrent verifies that a request beyond limits.max_concurrent is rejected without
// claiming its key.
func TestMaxConcurrent(t *testing.T) {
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
	p.Send(t, harness.Request{Method: "GET", Target: "/pay"}).WantFresh(t, 201) // unguarded requests are not limited
	up.WantExecutions(t, 3)
	g.Open()
	first.Wait(t).WantFresh(t, 201)
	second.Wait(t).WantFresh(t, 201)
	three.Body = "what the proxy never saw"
	harness.Eventually(t, "capacity to free up", func() bool { return p.Send(t, three).Status == 201 })
	up.WantExecutions(t, 4)
}

// TestMaxBufferedBytesRejectsRequests verifies that a request whose body would exceed
// limits.max_buffered_bytes is rejected without claiming its key.
func TestMaxBufferedBytesRejectsRequests(t *testing.T) {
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
	// memory is released after the response is sent
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
	p.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

// TestMaxBufferedBytesCountsOnlyReceivedBytes verifies that declaring a large Content-Length
// doesn't reserve memory.
func TestMaxBufferedBytesCountsOnlyReceivedBytes(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.WithLimits(`  - {name: payments, path: /pay, max_request_body: 400KiB}`, "max_buffered_bytes: 512KiB"))
	for range 20 {
		head := harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Content-Length: 400000"}, Body: "it begins"}
		p.Open(t, head)
	}
	harness.Eventually(t, "every upload to have a buffer", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") >= 20*4096 })
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 200<<10)}).WantFresh(t, 201)
}

// TestMaxBufferedBytesSkipsRecording verifies that a response that doesn't fit in
// max_buffered_bytes is delivered but not recorded.
func TestMaxBufferedBytesSkipsRecording(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", 10_000)
	for _, framing := range []string{"with its length", "without"} {
		up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			if framing == "with its length" {
				w.Header().Set("Content-Length", strconv.Itoa(len(large)))
			}
			_, _ = io.WriteString(w, large)
		})
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(`  - {name: payments, path: /pay, max_request_body: 64KiB}`, "max_buffered_bytes: 100KiB")})
		req := harness.Request{Key: harness.NewKey(), Body: framing}
		if got := p.Send(t, req).WantFresh(t, 200); string(got.Body) != large {
			t.Errorf("%s: got %d bytes, want %d", framing, len(got.Body), len(large))
		}
		p.Send(t, req).WantRejected(t, 409, "response_not_stored")
		up.WantExecutions(t, 1)
		harness.Eventually(t, "the buffer to be released", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
	}
}

// TestMaxBufferedBytesCountsReplays verifies that a replay counts toward max_buffered_bytes until
// the client has read it or is disconnected. A replay of a large response buffers one 240 KiB part
// at a time.
func TestMaxBufferedBytesCountsReplays(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", harness.MiB)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Length", strconv.Itoa(len(large)))
		_, _ = io.WriteString(w, large)
	}, harness.WithLimits(`  - {name: payments, path: /pay, max_response_body: 17MiB}`, "max_buffered_bytes: 2MiB"))
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantFresh(t, 200)
	// memory is released after the response is sent
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
	var stalled []*harness.Conn
	for range 8 {
		stalled = append(stalled, p.Open(t, req))
	}
	harness.Eventually(t, "all replays to be buffered", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 8*240<<10 })
	harness.Eventually(t, "a stalled replay to give way", func() bool { return p.Send(t, req).Status == 200 })
	p.AwaitMetricAtLeast(t, "stalled_clients_disconnected_total", 1)
	for _, c := range stalled {
		c.Close()
	}
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
	up.WantExecutions(t, 1)
}

// TestUpstreamStallsMidResponse covers an upstream that stalls in the middle of a large response.
// The proxy must keep waiting while the client is connected, and give up after the client
// disconnects.
func TestUpstreamStallsMidResponse(t *testing.T) {
	t.Parallel()
	for _, status := range []int{200, 429} { // 200 is recorded; 429 releases the key
		t.Run(strconv.Itoa(status), func(t *testing.T) { t.Parallel(); testUpstreamStallsMidResponse(t, status) })
	}
}

func testUpstreamStallsMidResponse(t *testing.T, status int) {
	canceled := make(chan struct{})
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if string(r.Body) == "large" {
			defer close(canceled)
			w.WriteHeader(status)
			_, _ = w.Write(make([]byte, 200<<10))
			_ = http.NewResponseController(w).Flush()
		}
		<-r.Ctx.Done()
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 6s", Routes: `  - {name: payments, path: /pay, max_response_body: 64KiB}`})
	ctx, cancel := context.WithCancel(t.Context())
	res := p.PostKey(ctx, t, harness.HTTPClients(t)["HTTP/1.1"], harness.NewKey(), "large")
	if _, err := io.ReadFull(res.Body, make([]byte, 200<<10)); err != nil {
		t.Fatal(err)
	}
	// Once this second request has timed out, response_timeout has elapsed for the first one too.
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 504, "upstream_timeout")
	select {
	case <-canceled:
		t.Error("upstream request was canceled while the client was still connected")
	default:
	}
	cancel()
	harness.Receive(t, "the upstream request to be canceled", canceled)
}
