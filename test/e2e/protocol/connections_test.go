package protocol

import (
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Stray bytes after an upstream response must never be delivered as the response to another
// request.
func TestStrayUpstreamBytesAreDiscarded(t *testing.T) {
	const stray = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nstray"
	up := harness.NewRawUpstream(t, func(c net.Conn, x harness.Execution) bool {
		response := x.Response()
		switch {
		case strings.HasPrefix(x.Head, "HEAD"):
			response = "HTTP/1.1 200 OK\r\nContent-Length: 64\r\n\r\n" + stray
		case strings.HasPrefix(x.Head, "DELETE"):
			response = "HTTP/1.1 204 No Content\r\n\r\n" + stray
		}
		io.WriteString(c, response)
		return true
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	var clients sync.WaitGroup
	// Use many clients, because stray bytes rarely arrive just as a connection is reused. If the
	// proxy didn't discard them, only one request in a few hundred would fail.
	for range 16 {
		c := p.Dial(t)
		clients.Go(func() {
			for i := range 250 {
				req := harness.Request{Method: []string{"HEAD", "GET", "DELETE", "POST"}[i%4], Target: "/free"}
				_ = c.SetDeadline(time.Now().Add(harness.Timeout)) // give each request its own deadline
				_, err := c.Write(req.Bytes())
				if err != nil {
					t.Errorf("%s: %v", req.Method, err)
					return
				}
				if res, err := c.Reader.ReadResponse(req); err != nil || strings.Contains(string(res.Body), "stray") {
					t.Errorf("%s: got %v, %v; want a response without stray bytes", req.Method, res, err)
					return
				}
			}
		})
	}
	clients.Wait()
}

// A partial response is flushed to the client as it arrives, even if it has a Content-Length.
func TestPartialResponseIsFlushed(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewRawUpstream(t, func(c net.Conn, _ harness.Execution) bool {
		io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nfirst")
		g.Wait()
		io.WriteString(c, " then")
		return true
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: large, path: /pay, max_response_body: 4}`})
	for _, req := range []harness.Request{{Method: "GET", Target: "/free"}, {Target: "/free"}, {Key: harness.NewKey()}} {
		c := p.Open(t, req)
		res, err := c.Reader.ReadHead(req)
		if err != nil || res.Status != 200 {
			t.Fatal(res, err)
		}
		first := make([]byte, 5)
		if _, err := io.ReadFull(c.Reader.Buf, first); err != nil || string(first) != "first" {
			t.Errorf("got %q, %v; want the first part of the body", first, err)
		}
		c.Close()
	}
}

// While the upstream is briefly down, requests wait for a connection instead of failing. That is
// safe because nothing has been sent yet.
func TestRequestsWaitForRestartingUpstream(t *testing.T) {
	t.Parallel()
	port := testenv.FreePort()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + harness.LocalAddr(port), OutageTimeout: "1h", Routes: harness.WithLimits(`  - {name: payments, path: /pay, max_request_body: 400KiB}`, "max_buffered_bytes: 1MiB")})
	type result struct {
		harness.Request
		*harness.Response
		error
	}
	results := make(chan result)
	send := func(r harness.Request) {
		go func() {
			res, err := harness.RoundTrip(p.Addr, r)
			results <- result{r, res, err}
		}()
	}
	for range 3 {
		send(harness.Request{Key: harness.NewKey()})
		send(harness.Request{Target: "/free"})
	}
	send(harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 300_000)})
	p.AwaitWaitingFor(t, "upstream", 4)
	// Waiting requests may use only half of max_buffered_bytes.
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 300_000)}).WantRejected(t, 502, "upstream_unreachable")
	up := harness.NewUpstreamOnPort(t, port, harness.Created)
	for range 7 {
		if r := <-results; r.error != nil || r.Status != 201 {
			t.Errorf("%s: got %v, %v; want 201", r.Target, r.Response, r.error)
		}
	}
	up.WantExecutions(t, 7)
}

// If the upstream announces a keep-alive timeout, the proxy doesn't reuse a connection that is
// about to time out.
func TestUpstreamKeepAliveTimeoutIsHonored(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, func(c net.Conn, x harness.Execution) bool {
		io.WriteString(c, strings.Replace(x.Response(), "\r\n", "\r\nKeep-Alive: timeout=1, max=100\r\n", 1))
		return true
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	testenv.KeepBusy(t, p.Addr)
	for _, target := range []string{"/pay", "/free"} {
		reuses := func() bool {
			req := harness.Request{Target: target, Key: harness.NewKey()}
			p.Send(t, req).WantFresh(t, 201)
			return up.Executions(req.Key)[0].ConnSeq > 1
		}
		// Retry, because the proxy's idle timer can fire late on a busy machine.
		harness.Eventually(t, "using a new connection after 700 ms", func() bool {
			harness.Eventually(t, "reusing a connection", reuses)
			time.Sleep(700 * time.Millisecond)
			return !reuses()
		})
	}
}

// Some servers send "Transfer-Encoding: identity", or repeat "Transfer-Encoding: chunked".
func TestRedundantTransferEncodings(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawCreated, harness.PaymentsRoute)
	for _, response := range []string{
		"HTTP/1.1 201 Created\r\ntransfer-encoding: Identity\r\nContent-Length: 2\r\n\r\nok",
		"HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
	} {
		up.SetHandler(func(c net.Conn, _ harness.Execution) bool {
			io.WriteString(c, response[:len(response)/2])
			time.Sleep(time.Millisecond) // so that the header is likely to arrive in two reads
			io.WriteString(c, response[len(response)/2:])
			return true
		})
		req := harness.Request{Key: harness.NewKey()}
		if first := p.SendAndReplay(t, req, 201); string(first.Body) != "ok" {
			t.Errorf("got body %q, want ok", first.Body)
		}
		p.Send(t, harness.Request{Target: "/free"}).WantFresh(t, 201)
		up.WantKeyExecutions(t, req.Key, 1)
	}
}

// If a reused connection closes without a response, the proxy retries once, but only if the request
// has a safe method, no key, and no method override.
func TestOnlySafeRequestsAreRetried(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		harness.Request
		sent int
	}{
		{harness.Request{Method: "GET", Target: "/free"}, 2},
		{harness.Request{Method: "OPTIONS", Target: "/free"}, 2},
		{harness.Request{Method: "GET", Target: "/free", Key: harness.NewKey()}, 1},
		{harness.Request{Method: "GET", Target: "/free", Header: []string{"X-HTTP-Method-Override: DELETE"}}, 1},
		{harness.Request{Method: "POST", Target: "/free"}, 1},
		{harness.Request{Method: "DELETE", Target: "/free"}, 1},
		{harness.Request{Key: harness.NewKey()}, 1},
	} {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		testenv.KeepBusy(t, p.Addr)
		var res *harness.Response
		var sent, nth atomic.Int32
		// Retry, because the idle connection may expire before the proxy can reuse it.
		harness.Eventually(t, "sent on a reused connection", func() bool {
			up.SetHandler(harness.RawCreated)
			p.Send(t, harness.Request{Method: "GET", Target: "/free"}).WantFresh(t, 201)
			if all := up.Executions(""); all[len(all)-1].ConnSeq == 1 {
				return false
			}
			sent.Store(0)
			up.SetHandler(func(_ net.Conn, x harness.Execution) bool {
				if sent.Add(1) == 1 {
					nth.Store(int32(x.ConnSeq))
				}
				return false
			})
			if test.Key != "" {
				test.Key = harness.NewKey()
			}
			res = p.Send(t, test.Request)
			return nth.Load() != 1
		})
		if res.Status != 502 || int(sent.Load()) != test.sent {
			t.Errorf("%s %s: got status %d after %d attempts, want 502 after %d", test.Method, test.Target, res.Status, sent.Load(), test.sent)
		}
	}
}

func TestTruncationIsDetectedWithoutKeepAlive(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		// Like Jetty, don't use chunked encoding if the connection will be closed.
		if r.Header.Get("Connection") == "close" {
			harness.Hijack("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhalf")(w, r)
			return
		}
		harness.Hijack("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Upstream: "keep_alive: false"})
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 1)
}
