package limits

import (
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

// TestHeaderSizeLimit verifies that a request with oversized headers is rejected without being
// forwarded.
func TestHeaderSizeLimit(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: []string{"X-Large: " + strings.Repeat("x", 60<<10)}}
	p.Send(t, req).WantFresh(t, 201)
	req.Header = []string{"X-Large: " + strings.Repeat("x", 100<<10)}
	if got := p.Send(t, req); got.Status != 431 {
		t.Errorf("got\n%s\nwant a 431", got)
	}
	if got, err := harness.RoundTrip(p.AdminAddr, req); err != nil || got.Status != 431 {
		t.Errorf("admin listener: got %v, %v; want a 431", got, err)
	}
	up.WantExecutions(t, 1)
}

// TestSendTimeout verifies that a client is disconnected after send_timeout if it stops reading.
// The timeout is not triggered by a slow reader or by a pause in the upstream's response.
func TestSendTimeout(t *testing.T) {
	t.Parallel()
	writeErr, endlessErr, pause := make(chan error, 1), make(chan error, 1), harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		block, err := make([]byte, 1<<20), error(nil)
		switch r.Target {
		case "/endless":
			for err == nil {
				_, err = w.Write(block)
			}
			endlessErr <- err
		case "/silent":
			_, _ = io.WriteString(w, "one")
			_ = http.NewResponseController(w).Flush()
			pause.Wait()
			_, _ = io.WriteString(w, "two")
		default:
			for i := 0; i < 60 && err == nil; i++ {
				_, err = w.Write(block)
			}
			writeErr <- err
		}
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "send_timeout: 2s", Routes: harness.PaymentsRoute})
	slow := p.Open(t, harness.Request{Method: "GET", Target: "/endless"})
	go func() {
		for range time.Tick(20 * time.Millisecond) {
			if _, err := io.CopyN(io.Discard, slow, 5_000); err != nil {
				return
			}
		}
	}()
	silent := map[string]*http.Response{}
	for protocol, client := range harness.HTTPClients(t) {
		res, err := client.Get("http://" + p.Addr + "/silent")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		silent[protocol] = res
		pause.AwaitArrival(t)
	}
	for _, req := range []harness.Request{{Method: "GET", Target: "/large"}, {Key: harness.NewKey(), Body: "x"}} {
		c, guarded := p.Open(t, req), req.Key != ""
		// The proxy reads a guarded response to the end even if the client is gone, so the
		// upstream's write fails only for the unguarded request.
		if err := harness.Receive(t, "the upstream to finish writing", writeErr); (err == nil) != guarded {
			t.Errorf("guarded=%v: upstream write returned %v, want an error only if unguarded", guarded, err)
		}
		if n, err := io.Copy(io.Discard, c); n >= 60<<20 {
			t.Errorf("guarded=%v: got the whole response (error %v), want it truncated", guarded, err)
		}
	}
	if len(endlessErr) > 0 {
		t.Errorf("slow reader was disconnected: upstream write returned %v", <-endlessErr)
	}
	pause.Open()
	for protocol, res := range silent {
		if body, err := io.ReadAll(res.Body); err != nil || string(body) != "onetwo" {
			t.Errorf("%s: paused response: got %q, %v; want onetwo", protocol, body, err)
		}
	}
}

// TestSendTimeoutWithZeroHTTP2Window covers an HTTP/2 client that keeps its flow-control window at
// zero. After send_timeout, the proxy must free the memory held by the blocked responses. The
// responses must remain replayable.
func TestSendTimeoutWithZeroHTTP2Window(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 50<<10)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		// A small response fits in net/http's write buffer, so it blocks only after the proxy's
		// handler has returned.
		if r.Target == "/small" {
			harness.Created(w, r)
			return
		}
		_, _ = io.WriteString(w, large)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "send_timeout: 6s", Limits: "max_buffered_bytes: 100KiB", Routes: `  - {name: payments, path: /pay, max_request_body: 48KiB}`})
	c, k := harness.NewFrameClient(t, p), harness.NewKey()
	if err := c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0}); err != nil {
		t.Fatal(err)
	}
	c.Post(t, 1, "/pay", k, "x", true)
	c.Post(t, 3, "/pay", harness.NewKey(), "x", true)
	c.Post(t, 5, "/small", harness.NewKey(), "x", true)
	for reset := 0; reset < 3; {
		f, err := c.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if f.Header().Type == http2.FrameRSTStream {
			reset++
		}
	}
	harness.Eventually(t, "the buffers to be released", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
	if got := p.Send(t, harness.Request{Key: k, Body: "x"}); string(got.Body) != large || got.Get(harness.ReplayHeader) != "true" {
		t.Errorf("got\n%s\nwant a replay", got)
	}
	up.WantExecutions(t, 3)
}

// TestMaxConnections verifies that a connection beyond max_connections waits until another one
// closes.
func TestMaxConnections(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "max_connections: 2", Routes: harness.PaymentsRoute})
	one, two := p.Dial(t), p.Dial(t)
	roundTripBoth := func() {
		for _, c := range []*harness.Conn{one, two} {
			req := harness.Request{Method: "GET", Target: "/x"}
			c.Send(t, string(req.Bytes()))
			if _, err := c.Reader.ReadResponse(req); err != nil {
				t.Fatal(err)
			}
		}
	}
	roundTripBoth()
	third := p.SendAsync(harness.Request{Key: harness.NewKey(), Body: "x"})
	for range 20 {
		roundTripBoth()
	}
	if len(third) > 0 {
		t.Fatal("third connection was served despite max_connections: 2")
	}
	up.WantExecutions(t, 42)
	one.Close()
	third.Wait(t).WantFresh(t, 201)
}

// shutdown_grace also applies while the listener is waiting for a connection to close.
func TestShutdownAtMaxConnections(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "max_connections: 1, shutdown_grace: 1s", Routes: harness.PaymentsRoute})
	p.Open(t, harness.Request{Method: "GET", Target: "/poll"})
	g.AwaitArrival(t)
	p.Stop()
}

// The upstream is raw because a net/http server would enforce the same limit itself.
func TestHeaderFieldLimit(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawCreated, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Header: slices.Repeat([]string{"X: y"}, 490)}
	p.Send(t, req).WantFresh(t, 201)
	req = harness.Request{Key: harness.NewKey(), Header: slices.Repeat([]string{"X: y"}, 501)}
	if got := p.Send(t, req); got.Status != 431 {
		t.Errorf("got\n%s\nwant a 431", got)
	}
	up.WantKeyExecutions(t, req.Key, 0)
}

// TestSilentConnectionsAreClosed verifies each timeout while the other one is too long to expire.
func TestSilentConnectionsAreClosed(t *testing.T) {
	t.Parallel()
	const head = "GET / HTTP/1.1\r\nHost: x\r\n"
	for name, tc := range map[string]struct {
		server, sent string
		executions   int
	}{
		"incomplete headers": {"read_header_timeout: 3s, idle_timeout: 1h", head, 0},
		"after a request":    {"read_header_timeout: 1h, idle_timeout: 3s", head + "\r\n", 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: tc.server, Routes: harness.PaymentsRoute})
			c := p.Dial(t)
			c.Send(t, tc.sent)
			if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Error("the proxy did not close the connection")
			}
			up.WantExecutions(t, tc.executions)
		})
	}
}

func TestHTTP2StreamLimitIsAnnounced(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	frame, err := harness.NewFrameClient(t, p).ReadFrame()
	settings, ok := frame.(*http2.SettingsFrame)
	if !ok {
		t.Fatalf("got %v, %v; want a SETTINGS frame", frame, err)
	}
	if got, _ := settings.Value(http2.SettingMaxConcurrentStreams); got != 250 {
		t.Errorf("got a limit of %d streams, want 250", got)
	}
}

// The upstream has executed the request by the time the proxy rejects its response.
func TestOversizedResponseHeaderIsUnknownOutcome(t *testing.T) {
	t.Parallel()
	response := "HTTP/1.1 201 Created\r\nContent-Length: 0\r\nX-Large: " + strings.Repeat("x", harness.MiB+64<<10) + "\r\n\r\n"
	up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawResponse(response), harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	up.WantKeyExecutions(t, req.Key, 1)
}
