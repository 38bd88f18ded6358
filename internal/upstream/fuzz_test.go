package upstream

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// FuzzResponse checks that a response never contains bytes that were meant for another request.
//
// The server answers the first request with arbitrary bytes, which arrive in pieces of a given
// size. It then answers two more requests properly. If it may have left the first body unread, it
// echoes that body instead. All of the first answer has been sent before the second request,
// because no client can tell later bytes from a response.
func FuzzResponse(f *testing.F) {
	for _, answer := range []string{
		created, created + created, created + "\r\n",
		"HTTP/1.1 204 No Content\r\n\r\n" + created,
		"HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\nok",
		"HTTP/1.1 100 Continue\r\n\r\n" + created,
		"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\nshort",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n\r\nok",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nA: b\r\n\r\n" + created,
		"HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nKeep-Alive: timeout=5\r\nContent-Length: 2\r\n\r\nok",
	} {
		for kind := range uint8(5) {
			f.Add([]byte(answer), kind, uint8(0))
			f.Add([]byte(answer), kind, uint8(255))
		}
	}
	f.Fuzz(func(t *testing.T, answer []byte, kind, piece uint8) {
		synctest.Test(t, func(t *testing.T) {
			first := [...]struct{ method, body string }{
				{"POST", "secret"}, {"POST", ""}, {"GET", ""}, {"GET", "secret"}, {"HEAD", ""},
			}[kind%5]
			server := &scriptedServer{answer: answer, piece: int(piece) + 1}
			u := connect(t, "http://127.0.0.1:1")
			u.Dialer = server.dial
			status, _, _ := roundTrip(u.Guarded, request(t, u, first.method, "/0", first.body))
			if status >= 400 || first.method == "GET" {
				server.conns[0].unread = first.body
			}
			for _, target := range []string{"/1", "/2"} {
				if _, body, err := roundTrip(u.Guarded, request(t, u, "POST", target, "x")); err != nil || body != target {
					t.Fatalf("got the body %q and error %v for %s", body, err, target)
				}
				time.Sleep(2 * probationPeriod)
			}
		})
	})
}

// A scriptedServer answers /0 with its answer, and any other request with that request's target.
type scriptedServer struct {
	answer []byte
	piece  int // the most bytes that one read returns
	conns  []*scriptedConn
}

func (s *scriptedServer) dial(context.Context) (MemoryConn, error) {
	s.conns = append(s.conns, &scriptedConn{server: s})
	return s.conns[len(s.conns)-1], nil
}

type scriptedConn struct {
	net.Conn // nil; the transport needs only the methods below
	server   *scriptedServer
	pending  bytes.Buffer
	unread   string
}

func (c *scriptedConn) Write(request []byte) (int, error) {
	if target := strings.Fields(string(request))[1]; target == "/0" {
		c.pending.Write(c.server.answer)
	} else {
		body := c.unread + target
		fmt.Fprintf(&c.pending, "HTTP/1.1 %d OK\r\nContent-Length: %d\r\n\r\n%s", http.StatusOK, len(body), body)
	}
	return len(request), nil
}

// Read returns io.EOF instead of blocking, as if the server had closed the connection.
func (c *scriptedConn) Read(p []byte) (int, error) {
	if c.pending.Len() == 0 {
		return 0, io.EOF
	}
	return c.ReadAvailable(p)
}

func (c *scriptedConn) ReadAvailable(p []byte) (int, error) {
	if c.pending.Len() == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	return c.pending.Read(p[:min(len(p), c.server.piece)])
}

func (c *scriptedConn) SetReadDeadline(time.Time) error { return nil }

func (c *scriptedConn) Close() error { return nil }
