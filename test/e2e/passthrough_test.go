package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// These tests are about requests that nothing guards: they pass unchanged.

func TestUnguardedRequestsPassUnchanged(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		w.Header().Set(replayHeader, "of the upstream")
		w.Header().Add("Set-Cookie", "a=1, b")
		w.Header().Add("Set-Cookie", "c=2")
		w.WriteHeader(203)
		fmt.Fprintf(w, "%d", r.n)
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: `
  - {name: payments, path: /api/payments, identity_header: X-Account, max_request_body: 10}
  - {name: off, path: /off, mode: "off"}
  - {name: elsewhere, path: /elsewhere, host: other.example}`})
	k := newKey()
	doubtful := []string{"Idempotency-Key:", "Idempotency_Key: x", "X-Account: a b"}
	for i, req := range []request{
		{method: "GET", target: "/api/payments", key: k, header: doubtful},
		{method: "HEAD", target: "/api/payments", key: k},
		{method: "OPTIONS", target: "/api/payments", key: k},
		{target: "/api/refunds", key: k, header: doubtful, body: string(make([]byte, 100_000))},
		{target: "/api/refunds", key: k},
		{target: "/api/payments/7", key: k},
		{target: "/api", key: k},
		{target: "/off", key: k},
		{target: "/elsewhere", key: k},
		{method: "DELETE", target: "/a//b/%2F/c/../d;x=1;y=%41?z=%zz", key: k},
		{method: "PATCH", target: "/q?x=1;y=2&&z=%zz&a=%2F//&=&b=" + `"`, key: k},
		{method: "GET", target: "/?", key: k},
		{method: "GET", target: "//evil.example/path", key: k},
		{method: "GET", target: "/caf\xc3\xa9|^{}", key: k},
		{method: "PURGE", target: "/api/payments", key: k},
	} {
		t.Run(fmt.Sprint(i+1, " ", req.method, " ", req.target), func(t *testing.T) {
			res := p.send(t, req)
			if res.status != 203 || res.get(replayHeader) != "of the upstream" || len(res.values("Set-Cookie")) != 2 {
				t.Errorf("the response came as\n%s", res)
			}
			up.saw(t, i+1)
			got := up.last(t)
			if got.target != req.target || string(got.body) != req.body {
				t.Errorf("the upstream got %q and %d bytes", got.target, len(got.body))
			}
			if keys := got.header.Values("Idempotency-Key"); keys[0] != k {
				t.Errorf("the upstream got the keys %q", keys)
			}
		})
	}
}

func TestWithoutAKeyAndOptional(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `  - {name: payments, path: /pay, missing_header: pass-through, max_request_body: 10}`)
	req := request{body: "longer than ten bytes"}
	p.send(t, req).fresh(t, 201)
	p.send(t, req).fresh(t, 201)
	up.saw(t, 2)
	req = request{key: newKey(), body: "short"}
	p.twice(t, req, 201)
	up.saw(t, 3)
}

// Neither request nor response is held back.
func TestUnguardedRequestsStream(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.WriteHeader(200)
		_, _ = io.WriteString(w, "data: one\n\n")
		_ = http.NewResponseController(w).Flush()
		g.pass()
		_, _ = io.WriteString(w, "data: two\n\n")
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: payments})
	req := request{method: "GET", target: "/events"}
	c := p.open(t, req)
	res, err := c.wire.head(req)
	if err != nil {
		t.Fatal(err)
	}
	var first [16]byte // the chunk's size line and the first event
	if _, err := io.ReadFull(c.wire.r, first[:]); err != nil {
		t.Fatalf("the first event is held back: %v", err)
	}
	if res.status != 200 || string(first[:]) != "b\r\ndata: one\n\n\r\n" {
		t.Errorf("got %q", first)
	}
	g.open()
}

// An upgraded connection lives on when the process is told to end, within the grace.
func TestUnguardedRequestsUpgrade(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, func(w http.ResponseWriter, _ *received) {
		conn, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		_, _ = io.Copy(conn, rw)
	})
	p := start(t, setup{store: memory(), upstream: up.url, server: "shutdown_grace: 1h", routes: payments})
	req := request{method: "GET", target: "/socket", header: []string{"Connection: Upgrade", "Upgrade: echo"}}
	c := p.open(t, req)
	res, err := c.wire.head(req)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"hello", "later"} {
		c.send(t, text)
		var echo [5]byte
		if _, err := io.ReadFull(c.wire.r, echo[:]); err != nil || res.status != 101 || string(echo[:]) != text {
			t.Errorf("status %d, echo %q, %v", res.status, echo, err)
		}
		if text == "hello" {
			p.terminate()
			p.refusesConnections(t)
		}
	}
	c.Close()
	p.ended()
}

// A service that upgrades to HTTP/2 would open a tunnel past every rule. nghttpx does so for exactly
// these three lines.
func TestNoUpgradeToAnotherHTTP(t *testing.T) {
	t.Parallel()
	up, port := newUpstream(t, created), freePort()
	_, backend, _ := strings.Cut(up.addr, ":")
	startCommand(t, exec.Command(needCommand(t, "nghttpx"), "--conf=/dev/null", "--single-process", "--frontend=127.0.0.1,"+itoa(port)+";no-tls", "--backend=127.0.0.1,"+backend))
	h2c := []string{"Connection: Upgrade", "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQAoAAAAAIAAAAA"}
	eventually(t, "nghttpx upgrades", func() bool {
		res, err := exchange(local(port), request{method: "GET", header: h2c})
		return err == nil && res.status == http.StatusSwitchingProtocols
	})
	p, before := start(t, setup{store: memory(), upstream: "http://" + local(port), routes: payments}), len(up.all())
	for i, upgrade := range []string{"Upgrade: h2c", "Upgrade: H2C", "Upgrade: HTTP/2.0, h2c", "Upgrade: TLS/1.2\r\nUpgrade: h2c", "Upgrade: x,h2c"} {
		p.send(t, request{method: "GET", target: "/free", header: []string{h2c[0], upgrade, h2c[2]}}).fresh(t, 201)
		up.saw(t, before+i+1)
		if got := up.last(t).header; strings.Contains(strings.ToLower(got.Get("Upgrade")), "h2c") || got.Get("HTTP2-Settings") != "" {
			t.Errorf("%s: the service got %v", upgrade, got)
		}
	}
	p.twice(t, request{key: newKey(), header: h2c}, 201) // Java's HttpClient sends them with every request
}

// A slow upload and a slow response of an unguarded request have no time limit of ours: they
// outlast guarded ones that began later. Many at once, because of a race in net/http: a response
// that begins in the moment in which the last of the request is passed on may end the
// connection to the upstream.
func TestUnguardedRequestsMayBeSlow(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		_, _ = w.Write(r.body)
		_ = http.NewResponseController(w).Flush()
		g.pass()
		_, _ = io.WriteString(w, "end")
	})
	p := start(t, setup{store: memory(), upstream: up.url, upstreams: "response_timeout: 5s", server: "body_timeout: 300ms", routes: payments + guardedUploads})
	const clients = 100
	half := request{target: "/upload", unframed: true, header: []string{"Content-Length: 10"}, body: "01234"}
	var all []*client
	for range clients {
		all = append(all, p.open(t, half))
	}
	p.uploadTimesOut(t)
	for _, c := range all {
		c.send(t, "56789")
	}
	for range clients {
		g.arrived(t)
	}
	p.send(t, request{key: newKey()}).refused(t, 504, "upstream_timeout")
	g.open()
	for _, c := range all {
		if res, err := c.wire.response(half); err != nil || string(res.body) != "0123456789end" {
			t.Errorf("the response came as %v, %v", res, err)
		}
	}
	up.saw(t, clients+1)
}

// So may the rest of a form whose beginning was searched for the parameters that rules name.
func TestUnguardedFormsMayBeSlow(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	p := start(t, setup{store: memory(), upstream: up.url, server: "body_timeout: 5s", routes: `  - {name: forms, path: /form, query: {action: pay}}` + guardedUploads})
	begin := strings.Repeat("x", 64<<10)
	form := request{target: "/form", unframed: true, header: []string{"Content-Type: application/x-www-form-urlencoded", "Content-Length: " + strconv.Itoa(len(begin)+3)}, body: begin}
	c := p.open(t, form)
	p.uploadTimesOut(t)
	c.send(t, "end")
	if res, err := c.wire.response(form); err != nil || res.status != 201 {
		t.Fatalf("the response came as %v, %v", res, err)
	}
	up.executed(t, begin+"end", 1)
}

const guardedUploads = "\n  - {name: uploads, path: /guarded-upload, max_request_body: 1KiB}"

// uploadTimesOut returns when a guarded upload that begins now and never ends was given up.
func (p *proxy) uploadTimesOut(t *testing.T) {
	t.Helper()
	c := p.open(t, request{target: "/guarded-upload", key: newKey(), unframed: true, header: []string{"Content-Length: 10"}, body: "01234"})
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("it is not given up")
	}
}
