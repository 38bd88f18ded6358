package operations

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

const stallRoutes = `
- {name: payments, path: /pay, max_response_body: 64MiB}
- {name: unrecorded, path: /unrecorded, max_response_body: 1KiB}
- {name: observed, path: /observed, mode: observe}`

// responseSize exceeds all buffers between the upstream and a client that doesn't read.
const responseSize = 16 * harness.MiB

// startStallProxy starts a proxy with timeouts that are too long to end a stalled request.
func startStallProxy(t *testing.T, h harness.Handler) (*harness.Upstream, *harness.ControlledProxy) {
	up := harness.NewUpstream(t, h)
	return up, harness.StartWithControl(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: stallRoutes, Server: "body_timeout: 10m, send_timeout: 10m",
	})
}

func wantPause(t *testing.T, p *harness.ControlledProxy, limit string, status int) {
	t.Helper()
	if res := p.Call(t, "POST", "/pause?for="+limit, ""); res.Status != status {
		t.Fatalf("pause: got %s, want %d", res, status)
	}
}

// beginUpload starts a POST request, and returns the writer of its body and its eventual status,
// which is 0 after an error. The size may be -1.
func beginUpload(t *testing.T, c *http.Client, url string, size int64) (*io.PipeWriter, <-chan int) {
	body, w := io.Pipe()
	t.Cleanup(func() { w.CloseWithError(errors.New("the test has ended")) })
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, url, body)
	req.ContentLength = size
	req.Header.Set("Idempotency-Key", harness.NewKey())
	status := make(chan int, 1)
	go func() {
		res, err := c.Do(req)
		if err != nil {
			status <- 0
			return
		}
		res.Body.Close()
		status <- res.StatusCode
	}()
	return w, status
}

// A request that has not been forwarded doesn't delay a pause. If its last byte arrives during the
// pause, it waits like a new request.
func TestPauseIgnoresUnforwardedRequests(t *testing.T) {
	t.Parallel()
	up, p := startStallProxy(t, harness.Created)
	var conns []*harness.Conn
	for _, target := range []string{"/free", "/observed", "/pay"} {
		text := string(harness.Request{Target: target, Key: harness.NewKey(), Body: "xy"}.Bytes())
		c := p.Dial(t)
		c.Send(t, strings.TrimSuffix(text, "y"))
		conns = append(conns, c)
	}
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 1, `in_flight{route="observed"}`: 1})
	wantPreStop(t, preStop(p.Proxy, "0s"), 200, "no requests")
	wantPause(t, p, "40s", 200)
	for _, c := range conns {
		c.Send(t, "y")
	}
	wantPreStop(t, preStop(p.Proxy, "200ms"), 200, "no requests")
	up.WantExecutions(t, 0)
	p.Call(t, "POST", "/resume", "")
	for _, c := range conns {
		if res, err := c.Reader.ReadResponse(harness.Request{}); err != nil || res.Status != 201 {
			t.Errorf("got %v, %v; want 201", res, err)
		}
	}
	up.WantBodyExecutions(t, "xy", len(conns))
}

// A subscription never ends, so a pause stops waiting for it, and leaves it open.
func TestPauseDespiteIdleSubscriber(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	_, p := startStallProxy(t, harness.Gated(g, harness.Text(200, "event")))
	subscriber := p.SendAsync(harness.Request{Method: "GET", Target: "/events"})
	g.AwaitArrival(t)
	wantPause(t, p, "2m", 200)
	g.Open()
	subscriber.Wait(t).WantFresh(t, 200)
}

// A forwarded upload makes a pause fail cleanly for as long as it stalls. Once it continues, a
// pause waits for it to finish.
func TestPauseWaitsForForwardedUploads(t *testing.T) {
	t.Parallel()
	up, p := startStallProxy(t, harness.Created)
	var uploads []*io.PipeWriter
	var statuses []<-chan int
	for _, client := range harness.HTTPClients(t) {
		for _, target := range []string{"/free", "/observed"} {
			w, status := beginUpload(t, client, "http://"+p.Addr+target, -1)
			_, _ = w.Write(make([]byte, 32<<10))
			uploads, statuses = append(uploads, w), append(statuses, status)
		}
	}
	harness.Eventually(t, "forwarded", func() bool { return len(up.Requests()) == len(uploads) })
	want := fmt.Sprintf("%d in-flight requests did not finish", len(uploads))
	if res := p.Call(t, "POST", "/pause?for=1s", ""); !strings.Contains(string(res.Body), want) {
		t.Errorf("pause: got %s, want %q", res, want)
	}
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)

	go func() {
		for t.Context().Err() == nil && strings.Count(p.Log.String(), "pause started") < 2 {
			time.Sleep(10 * time.Millisecond)
		}
		for _, w := range uploads {
			w.Close()
		}
	}()
	wantPause(t, p, "2m", 200)
	for _, status := range statuses {
		if got := harness.Receive(t, "response", status); got != 201 {
			t.Errorf("got status %d, want 201", got)
		}
	}
}

// Clients that don't read their recorded responses cannot make a pause fail, because their
// executions run to the end without them.
func TestPauseDespiteUnreadResponses(t *testing.T) {
	t.Parallel()
	var completed atomic.Int64
	up, p := startStallProxy(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		if _, err := w.Write(make([]byte, responseSize)); err == nil {
			completed.Add(1)
		}
	})
	replayed := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, replayed)
	replay := p.Open(t, replayed)
	head, err := replay.Reader.ReadHead(replayed)
	if err != nil {
		t.Fatal(err)
	}
	p.Open(t, harness.Request{Key: harness.NewKey(), Body: "x"})
	harness.NewFrameClient(t, p.Proxy).Post(t, 1, "/pay", harness.NewKey(), "x", true) // blocked by flow control
	c := harness.NewFrameClient(t, p.Proxy)                                            // blocked by TCP
	if err := errors.Join(c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}), c.WriteWindowUpdate(0, 1<<30)); err != nil {
		t.Fatal(err)
	}
	c.Post(t, 1, "/pay", harness.NewKey(), "x", true)
	harness.Eventually(t, "forwarded", func() bool { return len(up.Requests()) == 4 })
	wantPause(t, p, "1m", 200)
	harness.Eventually(t, "executed to the end", func() bool { return completed.Load() == 4 })
	if err := replay.Reader.ReadBody(head); err != nil {
		t.Errorf("the pause interrupted a replay: %v", err)
	}
}

// A guarded execution is waited for even after its client has stalled.
func TestPauseWaitsForExecutionOfStalledClient(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	_, p := startStallProxy(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		_, _ = w.Write(make([]byte, responseSize))
		g.Wait()
	})
	var conns []*harness.Conn
	for _, target := range []string{"/pay", "/unrecorded"} {
		req := harness.Request{Target: target, Key: harness.NewKey(), Body: "x"}
		c := p.Open(t, req)
		if _, err := c.Reader.ReadHead(req); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	if res := p.Call(t, "POST", "/pause?for=1s", ""); !strings.Contains(string(res.Body), "2 in-flight requests did not finish") {
		t.Errorf("pause: got %s, want it to wait for both executions", res)
	}
	g.Open()
	conns[1].Close() // an unrecorded response is read at its client's pace
	wantPause(t, p, "1m", 200)
}
