package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// ntlmChallenge is what a server sends in the middle of an NTLM login.
const ntlmChallenge = "NTLM TlRMTVNTUAACAAAADAAMADAAAAABAoEAASNFZ4mrze8AAAAAAAAAAGIAYgA8AAAARABPAE0AQQBJAE4AAgAMAEQATwBNAEEASQBOAAEADABTAEUAUgBWAEUAUgAEABQAZABvAG0AYQBpAG4ALgBjAG8AbQADACIAcwBlAHIAdgBlAHIALgBkAG8AbQBhAGkAbgAuAGMAbwBtAAAAAAA="

// An ntlmServer logs in whoever ends a login, and serves what comes by the same connection as theirs.
type ntlmServer struct {
	logins   sync.Map // by connection
	executed atomic.Int32
}

func (s *ntlmServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	step := "" // the type of the message
	if message, ok := strings.CutPrefix(r.Header.Get("Authorization"), "NTLM TlRMTVNTUAA"); ok {
		step = message[:1]
	}
	switch _, in := s.logins.Load(r.RemoteAddr); {
	case step == "B":
		w.Header().Set("WWW-Authenticate", ntlmChallenge)
		w.WriteHeader(401)
	case step == "D" || in:
		s.logins.Store(r.RemoteAddr, true)
		s.executed.Add(1)
		fmt.Fprintf(w, "alice sent %d bytes", len(body))
	default:
		w.Header().Set("WWW-Authenticate", "NTLM")
		w.WriteHeader(401)
	}
}

// A login with NTLM holds for a connection. It goes on over one that nobody else gets.
func TestLoginsStayWithTheirClient(t *testing.T) {
	t.Parallel()
	service := &ntlmServer{}
	server := httptest.NewServer(service)
	t.Cleanup(server.Close)
	for _, keepAlive := range []string{"true", "false"} {
		p := start(t, setup{store: memory(), upstream: server.URL, routes: payments, upstreams: "keep_alive: " + keepAlive})
		for _, target := range []string{"/pay", "/free"} {
			for _, size := range []int{10, 300_000} {
				before := service.executed.Load()
				login := exec.Command("curl", "-sS", "--max-time", "60", "--ntlm", "-u", "alice:secret", "-H", "Idempotency-Key: "+newKey(), "--data-binary", "@-",
					"http://"+p.addr+target, "--next", "-sS", "--ntlm", "-u", "alice:secret", "-X", "POST", "http://"+p.addr+"/free")
				login.Stdin = strings.NewReader(strings.Repeat("x", size))
				out, err := login.CombinedOutput()
				if want := fmt.Sprintf("alice sent %d bytesalice sent 0 bytes", size); err != nil || string(out) != want {
					t.Errorf("%s: Alice got %q, %v, want %q", target, out, err, want)
				}
				if n := service.executed.Load() - before; n != 2 {
					t.Errorf("%s: executed %d of 2", target, n)
				}
				for range 5 {
					p.send(t, request{target: target, key: newKey()}).fresh(t, 401)
				}
			}
		}
	}
}

// What a service sends without having been asked belongs to nobody.
func TestLeftoverBytes(t *testing.T) {
	const stray = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nstray"
	up := newWireUpstream(t, func(c net.Conn, x execution) bool {
		response := x.response()
		switch {
		case strings.HasPrefix(x.head, "HEAD"):
			response = "HTTP/1.1 200 OK\r\nContent-Length: 64\r\n\r\n" + stray
		case strings.HasPrefix(x.head, "DELETE"):
			response = "HTTP/1.1 204 No Content\r\n\r\n" + stray
		}
		io.WriteString(c, response)
		return true
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: payments})
	var clients sync.WaitGroup
	for range 16 { // a proxy that doesn't look gives a stray response to one client in some hundred
		c := p.dial(t)
		clients.Go(func() {
			for i := range 250 {
				req := request{method: []string{"HEAD", "GET", "DELETE", "POST"}[i%4], target: "/free"}
				_ = c.SetDeadline(time.Now().Add(patience)) // for each, not for all
				_, err := c.Write(req.bytes())
				if err != nil {
					t.Errorf("%s: %v", req.method, err)
					return
				}
				if res, err := c.wire.response(req); err != nil || strings.Contains(string(res.body), "stray") {
					t.Errorf("%s got %v, %v", req.method, res, err)
					return
				}
			}
		})
	}
	clients.Wait()
}

// A part of a response reaches the client when the service sends it, also of one whose length is known.
func TestResponsesComeAsTheyAreSent(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newWireUpstream(t, func(c net.Conn, _ execution) bool {
		io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nfirst")
		g.pass()
		io.WriteString(c, " then")
		return true
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: `  - {name: large, path: /pay, max_response_body: 4}`})
	for _, req := range []request{{method: "GET", target: "/free"}, {target: "/free"}, {key: newKey()}} {
		c := p.open(t, req)
		res, err := c.wire.head(req)
		if err != nil || res.status != 200 {
			t.Fatal(res, err)
		}
		first := make([]byte, 5)
		if _, err := io.ReadFull(c.wire.r, first); err != nil || string(first) != "first" {
			t.Errorf("%q, %v", first, err)
		}
		c.Close()
	}
}

// A service that is away for a moment costs nobody a response: nothing was sent, so everybody waits.
func TestAServiceThatRestarts(t *testing.T) {
	t.Parallel()
	port := freePort()
	p := start(t, setup{store: memory(), upstream: "http://" + local(port), upstreams: "connect_timeout: 1h", routes: limited(`  - {name: payments, path: /pay, max_request_body: 400KiB}`, "max_buffered_bytes: 1MiB")})
	type result struct {
		request
		*response
		error
	}
	results := make(chan result)
	send := func(r request) {
		go func() {
			res, err := exchange(p.addr, r)
			results <- result{r, res, err}
		}()
	}
	for range 3 {
		send(request{key: newKey()})
		send(request{target: "/free"})
	}
	send(request{key: newKey(), body: strings.Repeat("x", 300_000)})
	eventually(t, "holding the large one", func() bool { return p.metric(t, "idemproxy_buffered_bytes") >= 300_000 })
	// Half of the memory is for those who wait.
	p.send(t, request{key: newKey(), body: strings.Repeat("x", 300_000)}).refused(t, 502, "upstream_unreachable")
	up := upstreamOn(t, port, created)
	for range 7 {
		if r := <-results; r.error != nil || r.status != 201 {
			t.Errorf("%s got %v, %v", r.target, r.response, r.error)
		}
	}
	up.saw(t, 7)
}

// A service that keeps connections for a second only gets none that may be about to end.
func TestTheServicesOwnKeepAliveCounts(t *testing.T) {
	t.Parallel()
	up := newWireUpstream(t, func(c net.Conn, x execution) bool {
		io.WriteString(c, strings.Replace(x.response(), "\r\n", "\r\nKeep-Alive: timeout=1, max=100\r\n", 1))
		return true
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: payments})
	for _, target := range []string{"/pay", "/free"} {
		reuses := func() bool {
			req := request{target: target, key: newKey()}
			p.send(t, req).fresh(t, 201)
			return up.of(req.key)[0].nth > 1
		}
		// On a busy machine the proxy's timer may be late once.
		eventually(t, "a new connection in the second half of that second", func() bool {
			eventually(t, "a connection that is used again", reuses)
			time.Sleep(700 * time.Millisecond)
			return !reuses()
		})
	}
}

// Some services send a transfer coding that means nothing, or send it twice.
func TestNeedlessTransferEncodings(t *testing.T) {
	t.Parallel()
	up, p := startWire(t, memory(), created201, payments)
	for _, response := range []string{
		"HTTP/1.1 201 Created\r\ntransfer-encoding: Identity\r\nContent-Length: 2\r\n\r\nok",
		"HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
	} {
		up.does(func(c net.Conn, _ execution) bool {
			io.WriteString(c, response[:len(response)/2])
			time.Sleep(time.Millisecond) // it may come in two pieces
			io.WriteString(c, response[len(response)/2:])
			return true
		})
		req := request{key: newKey()}
		if first := p.twice(t, req, 201); string(first.body) != "ok" {
			t.Errorf("%q", first.body)
		}
		p.send(t, request{target: "/free"}).fresh(t, 201)
		up.ran(t, req.key, 1)
	}
}

// A kept connection that ends without a response has cost nobody anything if the request asks for nothing
// to be done: it is sent again, once. Any other is not.
func TestOnlyHarmlessRequestsAreSentAgain(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		request
		sent int
	}{
		{request{method: "GET", target: "/free"}, 2},
		{request{method: "OPTIONS", target: "/free"}, 2},
		{request{method: "GET", target: "/free", key: newKey()}, 1},
		{request{method: "GET", target: "/free", header: []string{"X-HTTP-Method-Override: DELETE"}}, 1},
		{request{method: "POST", target: "/free"}, 1},
		{request{method: "DELETE", target: "/free"}, 1},
		{request{key: newKey()}, 1},
	} {
		up := newWireUpstream(t, created201)
		p := start(t, setup{store: memory(), upstream: up.url, routes: payments})
		var res *response
		var sent, nth atomic.Int32
		eventually(t, "sent on a kept connection", func() bool { // the proxy keeps one for a moment only
			up.does(created201)
			p.send(t, request{method: "GET", target: "/free"}).fresh(t, 201)
			if all := up.of(""); all[len(all)-1].nth == 1 {
				return false
			}
			sent.Store(0)
			up.does(func(_ net.Conn, x execution) bool {
				if sent.Add(1) == 1 {
					nth.Store(int32(x.nth))
				}
				return false
			})
			if test.key != "" {
				test.key = newKey()
			}
			res = p.send(t, test.request)
			return nth.Load() != 1
		})
		if res.status != 502 || int(sent.Load()) != test.sent {
			t.Errorf("%s %s: %d, sent %d times, want %d", test.method, test.target, res.status, sent.Load(), test.sent)
		}
	}
}
