package protocol

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestUnguardedRequestsPassUnchanged(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set(harness.ReplayHeader, "of the upstream")
		w.Header().Add("Set-Cookie", "a=1, b")
		w.Header().Add("Set-Cookie", "c=2")
		w.WriteHeader(203)
		fmt.Fprintf(w, "%d", r.Seq)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: payments, path: /api/payments, identity_header: X-Account, max_request_body: 10}
  - {name: off, path: /off, mode: "off"}
  - {name: elsewhere, path: /elsewhere, host: other.example}`})
	k := harness.NewKey()
	malformed := []string{"Idempotency-Key:", "Idempotency_Key: x", "X-Account: a b"}
	for i, req := range []harness.Request{
		{Method: "GET", Target: "/api/payments", Key: k, Header: malformed},
		{Method: "HEAD", Target: "/api/payments", Key: k},
		{Method: "OPTIONS", Target: "/api/payments", Key: k},
		{Target: "/api/refunds", Key: k, Header: malformed, Body: string(make([]byte, 100_000))},
		{Target: "/api/refunds", Key: k},
		{Target: "/api/payments/7", Key: k},
		{Target: "/api", Key: k},
		{Target: "/off", Key: k},
		{Target: "/elsewhere", Key: k},
		{Method: "DELETE", Target: "/a//b/%2F/c/../d;x=1;y=%41?z=%zz", Key: k},
		{Method: "PATCH", Target: "/q?x=1;y=2&&z=%zz&a=%2F//&=&b=" + `"`, Key: k},
		{Method: "GET", Target: "/?", Key: k},
		{Method: "GET", Target: "//evil.example/path", Key: k},
		{Method: "GET", Target: "/caf\xc3\xa9|^{}", Key: k},
		{Method: "PURGE", Target: "/api/payments", Key: k},
	} {
		t.Run(fmt.Sprint(i+1, " ", req.Method, " ", req.Target), func(t *testing.T) {
			res := p.Send(t, req)
			if res.Status != 203 || res.Get(harness.ReplayHeader) != "of the upstream" || len(res.Values("Set-Cookie")) != 2 {
				t.Errorf("got\n%s\nwant the upstream's response unchanged", res)
			}
			up.WantExecutions(t, i+1)
			got := up.Last(t)
			if got.Target != req.Target || string(got.Body) != req.Body {
				t.Errorf("upstream got target %q and %d bytes, want %q and %d", got.Target, len(got.Body), req.Target, len(req.Body))
			}
			if keys := got.Header.Values("Idempotency-Key"); keys[0] != k {
				t.Errorf("upstream got keys %q, want %q first", keys, k)
			}
		})
	}
}

func TestOptionalKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /pay, missing_header: pass-through, max_request_body: 10}`)
	req := harness.Request{Body: "longer than ten bytes"}
	p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	req = harness.Request{Key: harness.NewKey(), Body: "short"}
	p.SendAndReplay(t, req, 201)
	up.WantExecutions(t, 3)
}

func TestUnguardedResponseIsStreamed(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.WriteHeader(200)
		_, _ = io.WriteString(w, "data: one\n\n")
		_ = http.NewResponseController(w).Flush()
		g.Wait()
		_, _ = io.WriteString(w, "data: two\n\n")
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	req := harness.Request{Method: "GET", Target: "/events"}
	c := p.Open(t, req)
	res, err := c.Reader.ReadHead(req)
	if err != nil {
		t.Fatal(err)
	}
	var first [16]byte // the chunk's size line and the first event
	if _, err := io.ReadFull(c.Reader.Buf, first[:]); err != nil {
		t.Fatalf("reading the first event: %v", err)
	}
	if res.Status != 200 || string(first[:]) != "b\r\ndata: one\n\n\r\n" {
		t.Errorf("got %q, want a 200 response that starts with the first event", first)
	}
	g.Open()
}

// An upgraded connection keeps working after SIGTERM, for up to shutdown_grace.
func TestUpgradedConnectionSurvivesDrain(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		conn, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		_, _ = io.Copy(conn, rw)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "drain_delay: 1ms, shutdown_grace: 1h", Routes: harness.PaymentsRoute})
	req := harness.Request{Method: "GET", Target: "/socket", Header: []string{"Connection: Upgrade", "Upgrade: echo"}}
	c := p.Open(t, req)
	res, err := c.Reader.ReadHead(req)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"hello", "later"} {
		c.Send(t, text)
		var echo [5]byte
		if _, err := io.ReadFull(c.Reader.Buf, echo[:]); err != nil || res.Status != 101 || string(echo[:]) != text {
			t.Errorf("got status %d, echo %q, %v; want 101 and %q", res.Status, echo, err, text)
		}
		if text == "hello" {
			p.Terminate()
			p.AwaitListenerClosed(t)
		}
	}
	c.Close()
	p.AwaitExit()
}

// The body and response timeouts don't apply to unguarded requests. The unguarded requests in this
// test keep running even after later guarded requests have timed out.
//
// Many clients run concurrently to expose a race in which net/http closes the upstream connection
// if the response starts just as the end of the request body is forwarded.
func TestUnguardedRequestsMayBeSlow(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		_, _ = w.Write(r.Body)
		_ = http.NewResponseController(w).Flush()
		g.Wait()
		_, _ = io.WriteString(w, "end")
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 5s", Server: "body_timeout: 300ms", Routes: harness.PaymentsRoute + harness.UploadsRoute})
	const clients = 100
	half := harness.Request{Target: "/upload", Unframed: true, Header: []string{"Content-Length: 10"}, Body: "01234"}
	var all []*harness.Conn
	for range clients {
		all = append(all, p.Open(t, half))
	}
	p.AwaitUploadTimeout(t)
	for _, c := range all {
		c.Send(t, "56789")
	}
	for range clients {
		g.AwaitArrival(t)
	}
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 504, "upstream_timeout")
	g.Open()
	for _, c := range all {
		if res, err := c.Reader.ReadResponse(half); err != nil || string(res.Body) != "0123456789end" {
			t.Errorf("got %v, %v; want the complete response", res, err)
		}
	}
	up.WantExecutions(t, clients+1)
}

// The proxy reads max_request_body of a form to look for route parameters. If the request turns out
// to be unguarded, the body timeout doesn't apply to the rest of the form.
func TestUnguardedFormsMayBeSlow(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 5s", Routes: `  - {name: forms, path: /form, query: {action: pay}, max_request_body: 64KiB}` + harness.UploadsRoute})
	begin := strings.Repeat("x", 64<<10)
	form := harness.Request{Target: "/form", Unframed: true, Header: []string{"Content-Type: application/x-www-form-urlencoded", "Content-Length: " + strconv.Itoa(len(begin)+3)}, Body: begin}
	c := p.Open(t, form)
	p.AwaitUploadTimeout(t)
	c.Send(t, "end")
	if res, err := c.Reader.ReadResponse(form); err != nil || res.Status != 201 {
		t.Fatalf("got %v, %v; want 201", res, err)
	}
	up.WantBodyExecutions(t, begin+"end", 1)
}
