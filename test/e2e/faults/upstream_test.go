package faults

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// keyedRequest returns a request that has a new key in the given header. It also returns the key.
// The header's name matters because net/http's Transport considers a request retryable if it has an
// Idempotency-Key or X-Idempotency-Key header.
func keyedRequest(method, target, header, body string) (harness.Request, string) {
	key := harness.NewKey()
	r := harness.Request{Method: method, Target: target, Body: body, Header: []string{header + ": " + key}}
	r.Unframed = method == "GET"
	return r, key
}

// failOnReusedConn sends a request that reaches the upstream on a reused keep-alive connection. The
// upstream executes the request and then calls handler to simulate a failure. failOnReusedConn
// returns the request, the response, and the single execution.
func failOnReusedConn(t *testing.T, p *harness.Proxy, up *harness.RawUpstream, handler harness.RawHandler, method, target, header, body string) (harness.Request, *harness.Response, harness.Execution) {
	t.Helper()
	defer testenv.KeepBusy(t, p.Addr)()
	for tries := 0; ; tries++ {
		if tries == 10 {
			t.Fatal("no upstream connection was reused in 10 attempts")
		}
		up.SetHandler(harness.RawCreated)
		// the proxy starts reusing connections only after observing that the upstream keeps them
		// open
		for range 10 {
			warm, _ := keyedRequest(method, target, header, body)
			p.Send(t, warm).WantFresh(t, 201)
		}
		time.Sleep(time.Duration(tries+1) * 60 * time.Millisecond)
		up.SetHandler(handler)
		failing, key := keyedRequest(method, target, header, body)
		res := p.Send(t, failing)
		up.WantKeyExecutions(t, key, 1)
		if x := up.Executions(key)[0]; x.ConnSeq > 1 {
			return failing, res, x
		}
	}
}

// checkWire checks that a request reached the upstream with its key, body, and framing intact.
func checkWire(t *testing.T, x harness.Execution, method, header, body string) {
	t.Helper()
	head := strings.ToLower(x.Head)
	if !strings.Contains(head, "\r\n"+strings.ToLower(header)+": "+x.Key) {
		t.Errorf("key header is missing from %q", x.Head)
	}
	if strings.Contains(head, "transfer-encoding") {
		t.Errorf("got %q, want no Transfer-Encoding", x.Head)
	}
	// A DELETE without a body may omit Content-Length (RFC 9110, section 8.6).
	length := "\r\ncontent-length: " + strconv.Itoa(len(body)) + "\r\n"
	if (body != "" || method == "POST" || method == "PUT") && !strings.Contains(head+"\r\n", length) {
		t.Errorf("got %q, want Content-Length: %d", x.Head, len(body))
	}
	if x.Body != body {
		t.Errorf("the upstream got %q, want %q", x.Body, body)
	}
}

func TestReusedConnFailureDoesNotResendGuardedRequest(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: hold, path: /hold}
  - {name: legacy, path: /legacy, header_name: X-Idempotency-Key}`})
	failures := 0.0
	for target, header := range map[string]string{"/hold": "Idempotency-Key", "/legacy": "X-Idempotency-Key"} {
		for _, method := range []string{"POST", "DELETE"} {
			for _, body := range []string{"", `{"amount":100}`} {
				for _, handler := range []harness.RawHandler{harness.RawResponse(""), harness.RawReset("")} {
					failing, res, x := failOnReusedConn(t, p, up, handler, method, target, header, body)
					res.WantRejected(t, 502, "upstream_failed")
					checkWire(t, x, method, header, body)
					if method == "DELETE" && body == "" && !strings.Contains(x.Head+"\r\n", "Content-Length: 0\r\n") {
						t.Errorf("guarded DELETE: got %q, want Content-Length: 0", x.Head)
					}
					up.SetHandler(harness.RawCreated)
					p.Send(t, failing).WantRejected(t, 409, "outcome_unknown")
					up.WantKeyExecutions(t, x.Key, 1)
					failures += 0.25
				}
			}
		}
	}
	for _, cause := range []string{"connection", "reset"} {
		// The expected count is a lower bound, because the metric also counts failures on new
		// connections.
		for _, route := range []string{"hold", "legacy"} {
			p.AwaitMetricAtLeast(t, fmt.Sprintf(`unknown_outcomes_total{cause=%q,route=%q}`, cause, route), failures)
		}
	}
}

// TestReusedConnFailureDoesNotResendUnguardedRequest verifies that a key header doesn't cause the
// transport to resend a request, even if no rule guards the request.
func TestReusedConnFailureDoesNotResendUnguardedRequest(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: guarded, path: /guarded}
  - {name: optional, path: /optional, header_name: X-Request-Key, missing_header: pass-through}
  - {name: off, path: /off, mode: "off"}`})
	for _, tc := range []struct{ method, target string }{
		{"POST", "/free"}, {"DELETE", "/free"}, {"GET", "/free"}, {"POST", "/optional"}, {"POST", "/off"}, {"GET", "/guarded"},
	} {
		for _, header := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
			for _, body := range []string{"", `{"amount":100}`} {
				if body != "" && tc.method == "GET" {
					continue
				}
				for _, handler := range []harness.RawHandler{harness.RawResponse(""), harness.RawReset("")} {
					_, res, x := failOnReusedConn(t, p, up, handler, tc.method, tc.target, header, body)
					res.WantRejected(t, 502, "upstream_failed")
					checkWire(t, x, tc.method, header, body)
				}
			}
		}
	}
}

// TestReusedConnFailureDoesNotResendDuringStoreOutage covers requests that are forwarded because
// on_store_failure is set to "pass-through".
func TestReusedConnFailureDoesNotResendDuringStoreOutage(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(testenv.FreeAddr(), harness.StoreTimeout), UpstreamURL: up.URL, SkipReadyWait: true,
		Routes: `  - {name: pass, path: /pass, on_store_failure: pass-through}`,
	})
	for _, body := range []string{"", `{"amount":100}`} {
		for _, handler := range []harness.RawHandler{harness.RawResponse(""), harness.RawReset("")} {
			_, res, x := failOnReusedConn(t, p, up, handler, "POST", "/pass", "Idempotency-Key", body)
			res.WantRejected(t, 502, "upstream_failed")
			checkWire(t, x, "POST", "Idempotency-Key", body)
		}
	}
	p.AwaitMetricAtLeast(t, `store_failures_total{op="claim"}`, 8)
}

// TestHTTP2StreamFailureDoesNotResendRequest verifies that the proxy doesn't resend a request after
// a stream error. By default, net/http's Transport resends requests after some stream errors, with
// or without a key.
func TestHTTP2StreamFailureDoesNotResendRequest(t *testing.T) {
	t.Parallel()
	up := harness.NewFrameUpstream(t, harness.FrameCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: hold, path: /hold}`})
	unknown := 0.0
	for _, handler := range []harness.FrameHandler{
		harness.ResetStream(http2.ErrCodeProtocol), harness.ResetStream(http2.ErrCodeInternal), harness.ResetStream(http2.ErrCodeCancel),
		harness.GoAway(0, http2.ErrCodeNo), harness.GoAway(0, http2.ErrCodeInternal),
		func(*harness.FrameConn, uint32, harness.Execution) bool { return false },
		func(c *harness.FrameConn, _ uint32, _ harness.Execution) bool {
			_ = c.Conn.(*net.TCPConn).SetLinger(0)
			return false
		},
	} {
		for _, body := range []string{"", `{"amount":100}`} {
			for _, target := range []string{"/hold", "/free"} {
				up.SetHandler(harness.FrameCreated)
				warm, _ := keyedRequest("POST", target, "Idempotency-Key", body)
				p.Send(t, warm).WantFresh(t, 201)
				up.SetHandler(handler)
				failing, key := keyedRequest("POST", target, "Idempotency-Key", body)
				p.Send(t, failing).WantRejected(t, 502, "upstream_failed")
				up.WantKeyExecutions(t, key, 1)
				if got := up.Executions(key)[0].Body; got != body {
					t.Errorf("the upstream got %q, want %q", got, body)
				}
				if target == "/free" {
					continue
				}
				unknown++
				up.SetHandler(harness.FrameCreated)
				p.Send(t, failing).WantRejected(t, 409, "outcome_unknown")
				up.WantKeyExecutions(t, key, 1)
			}
		}
	}
	p.AwaitMetrics(t, map[string]float64{
		`unknown_outcomes_total{cause="connection",route="hold"}`: unknown - 2,
		`unknown_outcomes_total{cause="reset",route="hold"}`:      2,
	})
}

// TestUnprocessedHTTP2StreamIsResent covers streams that the upstream provably did not process
// because it either refused them or excluded them in a GOAWAY frame (RFC 9113, sections 6.8 and
// 8.7). The proxy resends the request and releases the key if the upstream keeps refusing the
// request.
func TestUnprocessedHTTP2StreamIsResent(t *testing.T) {
	t.Parallel()
	up := harness.NewFrameUpstream(t, harness.FrameCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, OutageTimeout: "5s", Routes: `  - {name: hold, path: /hold}`})
	for _, handler := range []harness.FrameHandler{harness.ResetStream(http2.ErrCodeRefusedStream), harness.GoAway(2, http2.ErrCodeNo)} {
		for _, body := range []string{"", `{"amount":100}`} {
			for _, target := range []string{"/hold", "/free"} {
				warm, _ := keyedRequest("POST", target, "Idempotency-Key", body)
				p.Send(t, warm).WantFresh(t, 201)
				up.SetHandler(func(c *harness.FrameConn, stream uint32, x harness.Execution) bool {
					up.SetHandler(harness.FrameCreated)
					return handler(c, stream, x)
				})
				req, key := keyedRequest("POST", target, "Idempotency-Key", body)
				p.Send(t, req).WantFresh(t, 201)
				up.WantKeyExecutions(t, key, 2) // includes the refused attempt
			}
		}
	}
	up.SetHandler(harness.ResetStream(http2.ErrCodeRefusedStream))
	req, _ := keyedRequest("POST", "/hold", "Idempotency-Key", "x")
	p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
	up.SetHandler(harness.FrameCreated)
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	p.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="connection",route="hold"}`: 0})
}

// TestUnsentRequestReleasesKey verifies that if a request provably never reached the upstream, its
// key is released immediately and can be reused on any instance.
func TestUnsentRequestReleasesKey(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		healthy := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		for name, url := range map[string]string{
			"connection refused":     "http://" + harness.LocalAddr(1),
			"no such host":           "http://no-such-host.invalid:80",
			"h2c connection refused": "h2c://" + harness.LocalAddr(1),
			"TLS handshake fails":    "https://" + strings.TrimPrefix(up.URL, "http://"), // a plaintext server
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				p := harness.Start(t, harness.Config{Store: s, UpstreamURL: url, OutageTimeout: "2s", Routes: harness.PaymentsRoute})
				for _, body := range []string{"", "x"} {
					req := harness.Request{Key: harness.NewKey(), Body: body}
					p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
					// the key was released, so this is not a 409
					p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
					up.WantKeyExecutions(t, req.Key, 0)
					first := healthy.Send(t, req).WantFresh(t, 201)
					p.Send(t, req).WantReplayOf(t, first)
					up.WantKeyExecutions(t, req.Key, 1)
				}
				p.AwaitMetrics(t, map[string]float64{
					`rejects_total{reason="upstream_unreachable",route="payments"}`: 4,
					`unknown_outcomes_total{cause="connection",route="payments"}`:   0,
				})
			})
		}
	})
}

// A failureMode is a way for the upstream to fail after it has executed a request. The cause field
// is the metric label that the proxy should report for that failure.
type failureMode struct {
	handler harness.RawHandler
	cause   string
}

func failureModes(g *harness.Gate) map[string]failureMode {
	const head, chunked = "HTTP/1.1 201 Created\r\nContent-Length: 100\r\n\r\n", "HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n"
	return map[string]failureMode{
		"closed":             {harness.RawResponse(""), "connection"},
		"reset":              {harness.RawReset(""), "reset"},
		"cut head":           {harness.RawResponse("HTTP/1.1 201 Created\r\nContent-Le"), "connection"},
		"malformed":          {harness.RawResponse("HTTP/1.1 two-hundred OK\r\n\r\n"), "connection"},
		"not HTTP":           {harness.RawResponse("SSH-2.0-OpenSSH_9.6\r\n"), "connection"},
		"switched":           {harness.RawResponse("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"), "connection"},
		"only hints":         {harness.RawResponse("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"), "connection"},
		"cut body":           {harness.RawResponse(head + "only this"), "body"},
		"reset body":         {harness.RawReset(head + "only this"), "body"},
		"no body":            {harness.RawResponse(head), "body"},
		"cut chunk":          {harness.RawResponse(chunked + "ff\r\nonly this"), "body"},
		"no last chunk":      {harness.RawResponse(chunked + "9\r\nonly this\r\n"), "body"},
		"cut trailer":        {harness.RawResponse(chunked + "9\r\nonly this\r\n0\r\nX-Sum: 1"), "body"},
		"malformed chunk":    {harness.RawResponse(chunked + "zz\r\nonly this\r\n0\r\n\r\n"), "body"},
		"silent":             {harness.RawStall(g, ""), "timeout"},
		"stalled head":       {harness.RawStall(g, "HTTP/1.1 201 Crea"), "timeout"},
		"stalled body":       {harness.RawStall(g, head+"only this"), "body"},
		"stalled in a chunk": {harness.RawStall(g, chunked+"ff\r\nonly this"), "body"},
	}
}

// TestIncompleteResponseIsUnknownOutcome verifies that every kind of incomplete response leaves an
// unknown outcome that all instances see, and that no part of the response is delivered or
// recorded.
func TestIncompleteResponseIsUnknownOutcome(t *testing.T) {
	t.Parallel()
	s := harness.RedisStore(t)
	cut, late := map[string]failureMode{}, map[string]failureMode{}
	for name, w := range failureModes(harness.NewGate(t)) {
		if strings.HasPrefix(name, "stalled") || name == "silent" {
			late[name] = w
		} else {
			cut[name] = w
		}
	}
	testIncompleteResponses(t, s, cut, "60s", 502, "upstream_failed")
	testIncompleteResponses(t, s, late, "6s", 504, "upstream_timeout")
}

func testIncompleteResponses(t *testing.T, s harness.Store, modes map[string]failureMode, timeout string, status int, code string) {
	up := harness.NewRawUpstream(t, harness.RawCreated)
	// the body selects how the key's first execution fails
	up.SetHandler(func(c net.Conn, x harness.Execution) bool {
		if len(up.Executions(x.Key)) > 1 {
			return harness.RawCreated(c, x)
		}
		return modes[x.Body].handler(c, x)
	})
	cfg := harness.Config{Store: s, UpstreamURL: up.URL, Upstream: "response_timeout: " + timeout, Routes: `
  - {name: hold, path: /hold, lease: 1h}
  - {name: release, path: /release, lease: 1h, on_unknown_outcome: release}`}
	p := harness.Start(t, cfg)
	other := p
	if s.Shared {
		other = harness.Start(t, cfg)
	}
	reqs, pending := map[string][]harness.Request{}, map[string]harness.Pending{}
	for name := range modes {
		reqs[name] = []harness.Request{{Target: "/hold", Key: harness.NewKey(), Body: name}, {Target: "/release", Key: harness.NewKey(), Body: name}}
		if status == 504 { // let the timeouts elapse concurrently
			for _, req := range reqs[name] {
				pending[req.Key] = p.SendAsync(req)
			}
		}
	}
	want := map[string]float64{}
	for name, w := range modes {
		hold, release := reqs[name][0], reqs[name][1]
		for _, req := range reqs[name] {
			if pending[req.Key] == nil {
				pending[req.Key] = p.SendAsync(req)
			}
			res := pending[req.Key].Wait(t)
			res.WantRejected(t, status, code)
			if bytes.Contains(res.Body, []byte("only this")) {
				t.Errorf("%s: the client got part of the incomplete response:\n%s", name, res)
			}
			want[`unknown_outcomes_total{cause="`+w.cause+`",route="`+req.Target[1:]+`"}`]++
		}
		for _, instance := range []*harness.Proxy{other, p, other} {
			// the lease lasts an hour, so this unknown outcome isn't due to lease expiration
			instance.Send(t, hold).WantRejected(t, 409, "outcome_unknown")
		}
		up.WantKeyExecutions(t, hold.Key, 1)

		first := other.Send(t, release).WantFresh(t, 201)
		p.Send(t, release).WantReplayOf(t, first)
		up.WantKeyExecutions(t, release.Key, 2)
	}
	p.AwaitMetrics(t, want)
	other.AwaitMetricAtLeast(t, `conflicts_total{reason="outcome_unknown",route="hold"}`, float64(2*len(modes)))
}

// TestUpstreamReadsRequestLate covers an upstream that waits a long time before it reads a request.
// The request is too large for the socket buffers, so the proxy's write blocks.
func TestUpstreamReadsRequestLate(t *testing.T) {
	t.Parallel()
	l := harness.Listen(t)
	harness.ServeConns(t, l, func(c net.Conn) {
		time.Sleep(35 * time.Second)
		if r, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			_, _ = io.Copy(io.Discard, r.Body)
			_, _ = io.WriteString(c, "HTTP/1.1 201 Created\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		}
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + l.Addr().String(), Routes: harness.PaymentsRoute})
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", harness.MiB)}).WantFresh(t, 201)
}

// TestIdleHTTP2CallIsNotPinged verifies that the proxy sends no PING while it waits for a slow
// response, because gRPC servers close connections that ping too often.
func TestIdleHTTP2CallIsNotPinged(t *testing.T) {
	t.Parallel()
	up := harness.NewFrameUpstream(t, func(c *harness.FrameConn, stream uint32, x harness.Execution) bool {
		_ = c.SetReadDeadline(time.Now().Add(16 * time.Second))
		for {
			f, err := c.ReadFrame()
			if err != nil {
				break
			}
			if ping, ok := f.(*http2.PingFrame); ok && !ping.IsAck() {
				t.Error("got a PING frame, want none")
			}
		}
		_ = c.SetReadDeadline(time.Time{})
		return harness.FrameCreated(c, stream, x)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
}

func TestIncompleteHTTP2ResponseIsUnknownOutcome(t *testing.T) {
	t.Parallel()
	partial := func(then harness.FrameHandler) harness.FrameHandler {
		return func(c *harness.FrameConn, stream uint32, x harness.Execution) bool {
			_ = c.SendHeaders(stream, false, ":status", "201", "content-length", "100")
			_ = c.WriteData(stream, false, []byte("only this"))
			return then(c, stream, x)
		}
	}
	up := harness.NewFrameUpstream(t, harness.FrameCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 6s", Routes: harness.PaymentsRoute})
	for _, handler := range []harness.FrameHandler{
		partial(harness.ResetStream(http2.ErrCodeInternal)), partial(harness.ResetStream(http2.ErrCodeRefusedStream)), partial(harness.GoAway(0, http2.ErrCodeNo)),
		partial(func(c *harness.FrameConn, stream uint32, _ harness.Execution) bool {
			return c.WriteData(stream, true, nil) == nil
		}), // ends the body before Content-Length is reached
		func(*harness.FrameConn, uint32, harness.Execution) bool { return true }, // never responds
	} {
		up.SetHandler(handler)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		res := p.Send(t, req)
		if !slices.Contains([]int{502, 504}, res.Status) {
			t.Errorf("got\n%s\nwant status 502 or 504", res)
		}
		up.SetHandler(harness.FrameCreated)
		p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
		up.WantKeyExecutions(t, req.Key, 1)
	}
	var unknown float64
	harness.Poll(func() bool {
		unknown = p.Metric(t, `idemproxy_unknown_outcomes_total{cause="body",route="payments"}`) +
			p.Metric(t, `idemproxy_unknown_outcomes_total{cause="connection",route="payments"}`) +
			p.Metric(t, `idemproxy_unknown_outcomes_total{cause="timeout",route="payments"}`)
		return unknown >= 5
	})
	if unknown != 5 {
		t.Errorf("got %v unknown outcomes, want 5", unknown)
	}
}

// TestEarlyResponseIsRecorded covers an upstream that rejects a large request before it has read
// the body.
func TestEarlyResponseIsRecorded(t *testing.T) {
	t.Parallel()
	l := harness.Listen(t)
	const rejection = "HTTP/1.1 422 Unprocessable Content\r\nContent-Length: 7\r\nConnection: close\r\n\r\ntoo big"
	received := make(chan struct{}, 100)
	harness.ServeConns(t, l, func(c net.Conn) {
		if _, err := c.Read(make([]byte, 1024)); err != nil {
			return
		}
		received <- struct{}{}
		_, _ = c.Write([]byte(rejection))
		_ = c.(*net.TCPConn).CloseWrite()
		// closing with unread data would send RST, which can discard the response
		_, _ = io.Copy(io.Discard, c)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + l.Addr().String(), Routes: `  - {name: payments, path: /pay, max_request_body: 32MiB}`})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("0123456789abcdef", 1<<18)}
	first := p.Send(t, req).WantFresh(t, 422)
	if string(first.Body) != "too big" {
		t.Errorf("got\n%s\nwant the upstream's body", first)
	}
	p.Send(t, req).WantReplayOf(t, first)
	if n := len(received); n != 1 {
		t.Errorf("the upstream got %d requests, want 1", n)
	}
}

// TestUpstreamResetDuringUpload verifies that the outcome is unknown if the upstream resets the
// connection during an upload. The upstream may have acted on the part of the request that it
// received.
func TestUpstreamResetDuringUpload(t *testing.T) {
	t.Parallel()
	l := harness.Listen(t)
	received := make(chan struct{}, 100)
	harness.ServeConns(t, l, func(c net.Conn) {
		if _, err := io.ReadFull(c, make([]byte, 100<<10)); err == nil {
			received <- struct{}{}
			_ = c.(*net.TCPConn).SetLinger(0)
		}
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + l.Addr().String(), Routes: `  - {name: payments, path: /pay, max_request_body: 32MiB}`})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("0123456789abcdef", 1<<18)}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	if n := len(received); n != 1 {
		t.Errorf("the upstream got %d requests, want 1", n)
	}
}

// TestUpstreamClosesIdleConnections verifies that when the upstream closes a keep-alive connection,
// the proxy switches to another connection only if no byte of the request has been sent.
func TestUpstreamClosesIdleConnections(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, func(c net.Conn, x harness.Execution) bool {
		harness.RawCreated(c, x)
		if x.Seq%4 == 0 {
			_, _ = c.Read(make([]byte, 1)) // close only when the next request starts to arrive
		}
		return false
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	served := 0
	for i := range 100 {
		req := harness.Request{Key: harness.NewKey(), Body: []string{"", "x"}[i%2]}
		res := p.Send(t, req)
		if res.Status == 201 {
			served++
			p.Send(t, req).WantReplayOf(t, res)
			up.WantKeyExecutions(t, req.Key, 1)
			continue
		}
		res.WantRejected(t, 502, "upstream_failed")
		p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
		if n := len(up.Executions(req.Key)); n > 1 {
			t.Fatalf("got %d executions, want at most 1", n)
		}
	}
	if served < 50 {
		t.Errorf("%d of 100 requests succeeded, want at least 50", served)
	}
}

// TestCloseDelimitedResponse covers an HTTP/1.0-style response that has no length and ends when the
// connection closes. After a clean close, the response counts as complete because truncation is
// undetectable. After a reset, the outcome is unknown.
func TestCloseDelimitedResponse(t *testing.T) {
	t.Parallel()
	const unframed = "HTTP/1.1 201 Created\r\nContent-Type: text/plain\r\n\r\nthe response, or its first half"
	up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawResponse(unframed), harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	up.WantKeyExecutions(t, req.Key, 1)

	up.SetHandler(func(c net.Conn, x harness.Execution) bool {
		_, _ = io.WriteString(c, unframed)
		return harness.RawReset("")(c, x)
	})
	req = harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	up.WantKeyExecutions(t, req.Key, 1)
}
