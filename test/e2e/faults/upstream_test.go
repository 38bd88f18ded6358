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
	"idemproxy/test/testenv"
)

// A keyed is a request with a key, in one of the headers by which net/http's Transport
// takes a request for repeatable.
func keyed(method, target, header, body string) (harness.Request, string) {
	k := harness.NewKey()
	r := harness.Request{Method: method, Target: target, Body: body, Header: []string{header + ": " + k}}
	r.Unframed = method == "GET"
	return r, k
}

// dies has an upstream die under a request, after it acted on it, on a connection that
// was used before. It returns the request's response and its one execution.
func dies(t *testing.T, p *harness.Proxy, up *harness.RawUpstream, how harness.RawHandler, method, target, header, body string) (harness.Request, *harness.Response, harness.Execution) {
	t.Helper()
	for tries := 0; ; tries++ {
		if tries == 10 {
			t.Fatal("no connection was used twice")
		}
		up.SetHandler(harness.RawCreated)
		for range 10 { // connections must stay open before one is used again
			warm, _ := keyed(method, target, header, body)
			p.Send(t, warm).WantFresh(t, 201)
		}
		time.Sleep(time.Duration(tries+1) * 60 * time.Millisecond)
		up.SetHandler(how)
		doomed, k := keyed(method, target, header, body)
		res := p.Send(t, doomed)
		up.WantKeyExecutions(t, k, 1)
		if x := up.Executions(k)[0]; x.ConnSeq > 1 {
			return doomed, res, x
		}
	}
}

// checkWire checks how a request with a key is written: with its key, and framed as it came.
func checkWire(t *testing.T, x harness.Execution, method, header, body string) {
	t.Helper()
	head := strings.ToLower(x.Head)
	if !strings.Contains(head, "\r\n"+strings.ToLower(header)+": "+x.Key) {
		t.Errorf("the key is not in %q", x.Head)
	}
	if strings.Contains(head, "transfer-encoding") {
		t.Errorf("sent in chunks: %q", x.Head)
	}
	// A DELETE without a body may go without a length (RFC 9110, 8.6).
	length := "\r\ncontent-length: " + strconv.Itoa(len(body)) + "\r\n"
	if (body != "" || method == "POST" || method == "PUT") && !strings.Contains(head+"\r\n", length) {
		t.Errorf("sent without a length of %d: %q", len(body), x.Head)
	}
	if x.Body != body {
		t.Errorf("the upstream got %q, want %q", x.Body, body)
	}
}

func TestFaultAReusedConnectionDiesUnderAGuardedRequest(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: hold, path: /hold}
  - {name: legacy, path: /legacy, header_name: X-Idempotency-Key}`})
	died := 0.0
	for target, header := range map[string]string{"/hold": "Idempotency-Key", "/legacy": "X-Idempotency-Key"} {
		for _, method := range []string{"POST", "DELETE"} {
			for _, body := range []string{"", `{"amount":100}`} {
				for _, how := range []harness.RawHandler{harness.RawResponse(""), harness.RawReset("")} {
					doomed, res, x := dies(t, p, up, how, method, target, header, body)
					res.WantRejected(t, 502, "upstream_failed")
					checkWire(t, x, method, header, body)
					if method == "DELETE" && body == "" && !strings.Contains(x.Head+"\r\n", "Content-Length: 0\r\n") {
						t.Errorf("a guarded DELETE went without a length: %q", x.Head)
					}
					up.SetHandler(harness.RawCreated)
					p.Send(t, doomed).WantRejected(t, 409, "outcome_unknown")
					up.WantKeyExecutions(t, x.Key, 1)
					died += 0.25
				}
			}
		}
	}
	for _, cause := range []string{"connection", "reset"} {
		for _, route := range []string{"hold", "legacy"} { // more if a connection died that was new
			p.AwaitMetricAtLeast(t, fmt.Sprintf(`unknown_outcomes_total{cause=%q,route=%q}`, cause, route), died)
		}
	}
}

// What has a key and is not guarded is executed once, too.
func TestFaultAReusedConnectionDiesUnderAnUnguardedRequest(t *testing.T) {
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
				for _, how := range []harness.RawHandler{harness.RawResponse(""), harness.RawReset("")} {
					_, res, x := dies(t, p, up, how, tc.method, tc.target, header, body)
					res.WantRejected(t, 502, "upstream_failed")
					checkWire(t, x, tc.method, header, body)
				}
			}
		}
	}
}

// Nor is a request executed twice that passes because the store is away.
func TestFaultAReusedConnectionDiesWhileTheStoreIsAway(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(testenv.FreeAddr(), harness.StoreTimeout), UpstreamURL: up.URL, SkipReadyWait: true,
		Routes: `  - {name: pass, path: /pass, on_store_failure: pass-through}`,
	})
	for _, body := range []string{"", `{"amount":100}`} {
		for _, how := range []harness.RawHandler{harness.RawResponse(""), harness.RawReset("")} {
			_, res, x := dies(t, p, up, how, "POST", "/pass", "Idempotency-Key", body)
			res.WantRejected(t, 502, "upstream_failed")
			checkWire(t, x, "POST", "Idempotency-Key", body)
		}
	}
	p.AwaitMetricAtLeast(t, `store_failures_total{op="claim"}`, 8)
}

// Over HTTP/2 net/http's Transport repeats requests on errors of a stream, with a key or
// without.
func TestFaultAnHTTP2StreamDiesAfterTheUpstreamActed(t *testing.T) {
	t.Parallel()
	up := harness.NewFrameUpstream(t, harness.FrameCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: hold, path: /hold}`})
	unknown := 0.0
	for _, how := range []harness.FrameHandler{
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
				warm, _ := keyed("POST", target, "Idempotency-Key", body)
				p.Send(t, warm).WantFresh(t, 201)
				up.SetHandler(how)
				doomed, k := keyed("POST", target, "Idempotency-Key", body)
				p.Send(t, doomed).WantRejected(t, 502, "upstream_failed")
				up.WantKeyExecutions(t, k, 1)
				if got := up.Executions(k)[0].Body; got != body {
					t.Errorf("the upstream got %q, want %q", got, body)
				}
				if target == "/free" {
					continue
				}
				unknown++
				up.SetHandler(harness.FrameCreated)
				p.Send(t, doomed).WantRejected(t, 409, "outcome_unknown")
				up.WantKeyExecutions(t, k, 1)
			}
		}
	}
	p.AwaitMetrics(t, map[string]float64{
		`unknown_outcomes_total{cause="connection",route="hold"}`: unknown - 2,
		`unknown_outcomes_total{cause="reset",route="hold"}`:      2,
	})
}

// A stream that the upstream refuses, or that its GOAWAY leaves out, it did not process
// (RFC 9113, 6.8 and 8.7): the request is sent again, and if that is refused too, the key is free.
func TestFaultAnHTTP2StreamThatWasNotProcessed(t *testing.T) {
	t.Parallel()
	up := harness.NewFrameUpstream(t, harness.FrameCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "connect_timeout: 5s", Routes: `  - {name: hold, path: /hold}`})
	for _, how := range []harness.FrameHandler{harness.ResetStream(http2.ErrCodeRefusedStream), harness.GoAway(2, http2.ErrCodeNo)} {
		for _, body := range []string{"", `{"amount":100}`} {
			for _, target := range []string{"/hold", "/free"} {
				warm, _ := keyed("POST", target, "Idempotency-Key", body)
				p.Send(t, warm).WantFresh(t, 201)
				up.SetHandler(func(c *harness.FrameConn, stream uint32, x harness.Execution) bool {
					up.SetHandler(harness.FrameCreated)
					return how(c, stream, x)
				})
				req, k := keyed("POST", target, "Idempotency-Key", body)
				p.Send(t, req).WantFresh(t, 201)
				up.WantKeyExecutions(t, k, 2) // seen, and refused
			}
		}
	}
	up.SetHandler(harness.ResetStream(http2.ErrCodeRefusedStream))
	req, _ := keyed("POST", "/hold", "Idempotency-Key", "x")
	p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
	up.SetHandler(harness.FrameCreated)
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	p.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="connection",route="hold"}`: 0})
}

// What provably was not sent frees its key at once, for every replica.
func TestFaultWhatWasNotSentFreesTheKey(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		well := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		for name, url := range map[string]string{
			"refused dial": "http://" + harness.LocalAddr(1),
			"no such host": "http://no-such-host.invalid:80",
			"refused h2c":  "h2c://" + harness.LocalAddr(1),
			"no such TLS":  "https://" + strings.TrimPrefix(up.URL, "http://"), // a server that speaks no TLS
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				p := harness.Start(t, harness.Config{Store: s, UpstreamURL: url, Upstream: "connect_timeout: 2s", Routes: harness.PaymentsRoute})
				for _, body := range []string{"", "x"} {
					req := harness.Request{Key: harness.NewKey(), Body: body}
					p.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
					p.Send(t, req).WantRejected(t, 502, "upstream_unreachable") // free, not "in progress"
					up.WantKeyExecutions(t, req.Key, 0)
					first := well.Send(t, req).WantFresh(t, 201)
					p.Send(t, req).WantReplayOf(t, first)
					up.WantKeyExecutions(t, req.Key, 1)
				}
				p.AwaitMetrics(t, map[string]float64{
					`requests_total{outcome="failed",route="payments"}`:           4,
					`unknown_outcomes_total{cause="connection",route="payments"}`: 0,
				})
			})
		}
	})
}

// A way is one to act and give no complete response, and what it counts as.
type way struct {
	do    harness.RawHandler
	cause string
}

func incomplete(g *harness.Gate) map[string]way {
	const head, chunked = "HTTP/1.1 201 Created\r\nContent-Length: 100\r\n\r\n", "HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n"
	return map[string]way{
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

// Whatever the upstream does instead of a complete response: nobody executes the key again,
// on no replica, and nothing of the response is recorded.
func TestFaultAnIncompleteResponseIsUnknownEverywhere(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		cut, late := map[string]way{}, map[string]way{}
		for name, w := range incomplete(harness.NewGate(t)) {
			if strings.HasPrefix(name, "stalled") || name == "silent" {
				late[name] = w
			} else {
				cut[name] = w
			}
		}
		incompleteResponses(t, s, cut, "60s", 502, "upstream_failed")
		incompleteResponses(t, s, late, "6s", 504, "upstream_timeout")
	})
}

func incompleteResponses(t *testing.T, s harness.Store, ways map[string]way, timeout string, status int, code string) {
	up := harness.NewRawUpstream(t, harness.RawCreated)
	up.SetHandler(func(c net.Conn, x harness.Execution) bool { // the body names the way in which a key fails, once
		if len(up.Executions(x.Key)) > 1 {
			return harness.RawCreated(c, x)
		}
		return ways[x.Body].do(c, x)
	})
	conf := harness.Config{Store: s, UpstreamURL: up.URL, Upstream: "response_timeout: " + timeout, Routes: `
  - {name: hold, path: /hold, lease: 1h}
  - {name: release, path: /release, lease: 1h, on_unknown_outcome: release}`}
	p := harness.Start(t, conf)
	other := p
	if s.Shared {
		other = harness.Start(t, conf)
	}
	reqs, begun := map[string][]harness.Request{}, map[string]harness.Pending{}
	for name := range ways {
		reqs[name] = []harness.Request{{Target: "/hold", Key: harness.NewKey(), Body: name}, {Target: "/release", Key: harness.NewKey(), Body: name}}
		if status == 504 { // all wait for the timeout together
			for _, req := range reqs[name] {
				begun[req.Key] = p.SendAsync(req)
			}
		}
	}
	want := map[string]float64{}
	for name, w := range ways {
		hold, release := reqs[name][0], reqs[name][1]
		for _, req := range reqs[name] {
			if begun[req.Key] == nil {
				begun[req.Key] = p.SendAsync(req)
			}
			res := begun[req.Key].Wait(t)
			res.WantRejected(t, status, code)
			if bytes.Contains(res.Body, []byte("only this")) {
				t.Errorf("%s: the client got a part of it:\n%s", name, res)
			}
			want[`unknown_outcomes_total{cause="`+w.cause+`",route="`+req.Target[1:]+`"}`]++
		}
		for _, at := range []*harness.Proxy{other, p, other} {
			at.Send(t, hold).WantRejected(t, 409, "outcome_unknown") // at once: the lease is an hour
		}
		up.WantKeyExecutions(t, hold.Key, 1)

		first := other.Send(t, release).WantFresh(t, 201)
		p.Send(t, release).WantReplayOf(t, first)
		up.WantKeyExecutions(t, release.Key, 2)
	}
	p.AwaitMetrics(t, want)
	other.AwaitMetricAtLeast(t, `conflicts_total{reason="outcome_unknown",route="hold"}`, float64(2*len(ways)))
}

// A service may be busy with another request for long before it reads this one, which is more than
// its socket takes.
func TestFaultTheServiceReadsLate(t *testing.T) {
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

// A call may be silent for long. gRPC services end a connection that pings them meanwhile.
func TestFaultASilentCallIsNotPinged(t *testing.T) {
	t.Parallel()
	up := harness.NewFrameUpstream(t, func(c *harness.FrameConn, stream uint32, x harness.Execution) bool {
		_ = c.SetReadDeadline(time.Now().Add(16 * time.Second))
		for {
			f, err := c.ReadFrame()
			if err != nil {
				break
			}
			if ping, is := f.(*http2.PingFrame); is && !ping.IsAck() {
				t.Error("a ping")
			}
		}
		_ = c.SetReadDeadline(time.Time{})
		return harness.FrameCreated(c, stream, x)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
}

// Over HTTP/2, too, a response that was cut is none.
func TestFaultAnIncompleteHTTP2ResponseIsUnknown(t *testing.T) {
	t.Parallel()
	begun := func(then harness.FrameHandler) harness.FrameHandler {
		return func(c *harness.FrameConn, stream uint32, x harness.Execution) bool {
			_ = c.SendHeaders(stream, false, ":status", "201", "content-length", "100")
			_ = c.WriteData(stream, false, []byte("only this"))
			return then(c, stream, x)
		}
	}
	up := harness.NewFrameUpstream(t, harness.FrameCreated)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 6s", Routes: harness.PaymentsRoute})
	for _, how := range []harness.FrameHandler{
		begun(harness.ResetStream(http2.ErrCodeInternal)), begun(harness.ResetStream(http2.ErrCodeRefusedStream)), begun(harness.GoAway(0, http2.ErrCodeNo)),
		begun(func(c *harness.FrameConn, stream uint32, _ harness.Execution) bool {
			return c.WriteData(stream, true, nil) == nil
		}), // too short
		func(*harness.FrameConn, uint32, harness.Execution) bool { return true }, // never
	} {
		up.SetHandler(how)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		res := p.Send(t, req)
		if !slices.Contains([]int{502, 504}, res.Status) {
			t.Errorf("the client got\n%s", res)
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
		t.Errorf("%v unknown outcomes counted, want 5", unknown)
	}
}

// An upstream may refuse a large body before it has read it. Its response is the response.
func TestFaultAResponseBeforeTheBodyIsSent(t *testing.T) {
	t.Parallel()
	l := harness.Listen(t)
	const refusal = "HTTP/1.1 422 Unprocessable Content\r\nContent-Length: 7\r\nConnection: close\r\n\r\ntoo big"
	asked := make(chan struct{}, 100)
	harness.ServeConns(t, l, func(c net.Conn) {
		if _, err := c.Read(make([]byte, 1024)); err != nil {
			return
		}
		asked <- struct{}{}
		_, _ = c.Write([]byte(refusal))
		_ = c.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, c) // or the response could be lost to a reset
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + l.Addr().String(), Routes: `  - {name: payments, path: /pay, max_request_body: 32MiB}`})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("0123456789abcdef", 1<<18)}
	first := p.Send(t, req).WantFresh(t, 422)
	if string(first.Body) != "too big" {
		t.Errorf("the response came as\n%s", first)
	}
	p.Send(t, req).WantReplayOf(t, first)
	if n := len(asked); n != 1 {
		t.Errorf("the upstream was asked %d times", n)
	}
}

// An upstream that dies while a large request is being sent may have acted on what it got.
func TestFaultTheUpstreamDiesDuringTheUpload(t *testing.T) {
	t.Parallel()
	l := harness.Listen(t)
	asked := make(chan struct{}, 100)
	harness.ServeConns(t, l, func(c net.Conn) {
		if _, err := io.ReadFull(c, make([]byte, 100<<10)); err == nil {
			asked <- struct{}{}
			_ = c.(*net.TCPConn).SetLinger(0)
		}
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + l.Addr().String(), Routes: `  - {name: payments, path: /pay, max_request_body: 32MiB}`})
	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("0123456789abcdef", 1<<18)}
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	if n := len(asked); n != 1 {
		t.Errorf("the upstream was asked %d times", n)
	}
}

// An upstream closes connections whenever it likes. A request is sent on another one if it
// was not sent; never if it was.
func TestFaultTheUpstreamClosesIdleConnections(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, func(c net.Conn, x harness.Execution) bool {
		harness.RawCreated(c, x)
		if x.Seq%4 == 0 {
			_, _ = c.Read(make([]byte, 1)) // the next request is under way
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
			t.Fatalf("executed %d times", n)
		}
	}
	if served < 50 {
		t.Errorf("%d of 100 were served", served)
	}
}

// A response without a length that ends with its connection, as HTTP/1.0 has it, is whole
// when the connection ends properly. That it was cut there nobody can see; a reset one can.
func TestFaultAResponseThatEndsWithItsConnection(t *testing.T) {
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
