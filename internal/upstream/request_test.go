package upstream

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

func TestRequestWireFormat(t *testing.T) {
	s := serve(t, nil, always(created))
	u := connect(t, s.url())
	for _, test := range []struct {
		name, method, body, opaque string
		change                     func(*http.Request)
		want                       string
	}{
		{name: "empty POST", method: "POST", want: "POST /p?x=1 HTTP/1.1\r\nHost: H\r\nContent-Length: 0\r\n\r\n"},
		{name: "empty DELETE", method: "DELETE", want: "DELETE /p?x=1 HTTP/1.1\r\nHost: H\r\nContent-Length: 0\r\n\r\n"},
		{name: "GET", method: "GET", want: "GET /p?x=1 HTTP/1.1\r\nHost: H\r\n\r\n"},
		{name: "body", method: "POST", body: "hello", want: "POST /p?x=1 HTTP/1.1\r\nHost: H\r\nContent-Length: 5\r\n\r\nhello"},
		{
			name: "odd target", method: "POST", opaque: `/a\b/../?q=1;r=%zz`,
			want: "POST /a\\b/../?q=1;r=%zz HTTP/1.1\r\nHost: H\r\nContent-Length: 0\r\n\r\n",
		},
		{name: "headers", method: "POST", change: func(r *http.Request) {
			r.Host = "client.example"
			r.Header = http.Header{
				"Idempotency-Key": {"k"}, "B": {"2", "1"}, "A": {""}, "User-Agent": {"x"}, "Nothing": {},
				"Content-Length": {"99"}, "Transfer-Encoding": {"chunked"}, "Host": {"evil"},
			}
		}, want: "POST /p?x=1 HTTP/1.1\r\nHost: client.example\r\nContent-Length: 0\r\nA: \r\nB: 2\r\nB: 1\r\nIdempotency-Key: k\r\nUser-Agent: x\r\n\r\n"},
		{name: "trailers", method: "POST", body: "hello", change: func(r *http.Request) {
			r.Trailer = http.Header{"X-Sum": {"1"}, "A-Sum": {"2"}}
		}, want: "POST /p?x=1 HTTP/1.1\r\nHost: H\r\nTransfer-Encoding: chunked\r\nTrailer: A-Sum,X-Sum\r\n\r\n5\r\nhello\r\n0\r\nA-Sum: 2\r\nX-Sum: 1\r\n\r\n"},
		{name: "trailers only", method: "POST", change: func(r *http.Request) {
			r.Trailer = http.Header{"X-Sum": {"1"}}
		}, want: "POST /p?x=1 HTTP/1.1\r\nHost: H\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n0\r\nX-Sum: 1\r\n\r\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			req := request(t, u, test.method, "/p?x=1", test.body)
			if test.opaque != "" {
				req.URL.Opaque, req.URL.RawQuery = test.opaque, ""
			}
			if test.change != nil {
				test.change(req)
			}
			if status, body, err := roundTrip(u.Guarded, req); err != nil || status != 201 || body != "ok" {
				t.Fatalf("got %d %q, %v", status, body, err)
			}
			if got, want := s.last(), strings.ReplaceAll(test.want, "H\r\n", u.URL.Host+"\r\n"); got != want {
				t.Errorf("sent %q\nwant %q", got, want)
			}
		})
	}
}

// A request that fits in the write buffer is sent in a single write.
func TestOneWrite(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	u := connect(t, "http://"+l.Addr().String())
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		b := make([]byte, 64<<10)
		n, _ := c.Read(b)
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n%5d", n)
	}()
	const size = writeBufferSize / 2
	_, got, err := roundTrip(u.Guarded, request(t, u, "POST", "/", strings.Repeat("x", size)))
	if err != nil || got < fmt.Sprintf("%5d", size) {
		t.Errorf("got %s bytes in the first read and error %v, want at least %d", got, err, size)
	}
}

func TestLargeBodies(t *testing.T) {
	s := serve(t, nil, func(c net.Conn, _ int, req *http.Request) bool {
		body, _ := io.ReadAll(req.Body)
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: 66\r\n\r\n%x %1.1s", sha256.Sum256(body), req.Trailer.Get("X-Sum")+"-")
		return true
	})
	u := connect(t, s.url())
	for _, size := range []int{1, 32 << 10, 1 << 20} {
		for _, sum := range []string{"-", "s"} {
			body := strings.Repeat("0123456789abcdef", size/16+1)[:size]
			req := request(t, u, "POST", "/", body)
			if sum != "-" {
				req.Trailer = http.Header{"X-Sum": {sum}}
			}
			_, got, err := roundTrip(u.Guarded, req)
			if want := fmt.Sprintf("%x %s", sha256.Sum256([]byte(body)), sum); err != nil || got != want {
				t.Errorf("%d bytes: got %q, %v, want %q", size, got, err, want)
			}
		}
	}
}

// A closeRecorder records whether it was closed.
type closeRecorder struct {
	io.Reader
	closed atomic.Bool
}

func (c *closeRecorder) Close() error {
	c.closed.Store(true)
	return nil
}

// The upstream rejects a large body with an early response and stops reading. The client must
// receive that response.
func TestEarlyResponses(t *testing.T) {
	const rejection = "HTTP/1.1 413 Content Too Large\r\nContent-Length: 3\r\n\r\nbig"
	large := strings.Repeat("x", 16<<20) // larger than the socket buffers
	for name, end := range map[string]func(net.Conn){
		"stays open":          func(net.Conn) {},
		"half-closes":         func(c net.Conn) { c.(*net.TCPConn).CloseWrite() },
		"closes with a reset": nil,
	} {
		t.Run(name, func(t *testing.T) {
			done := make(chan struct{})
			s := serve(t, nil, func(c net.Conn, _ int, _ *http.Request) bool {
				io.WriteString(c, rejection)
				if end != nil {
					end(c)
					<-done
				}
				return false
			})
			defer close(done)
			u := connect(t, s.url())
			for range 5 {
				req := request(t, u, "POST", "/", large)
				req.Header.Set("X-Unread", "1")
				sent := &closeRecorder{Reader: req.Body}
				req.Body = sent
				if status, body, err := roundTrip(u.Guarded, req); status != 413 || body != "big" || err != nil {
					t.Errorf("got %d %q, %v, want 413 big", status, body, err)
				}
				if pool(u).pop(nil) != nil {
					t.Error("a connection with a partially written request was pooled")
				}
				testenv.Eventually(t, "the request's body is closed", sent.closed.Load)
			}
			if n := s.executed.Load(); n != 5 {
				t.Errorf("got %d executions, want 5", n)
			}
		})
	}
}

// Connection failures and invalid requests result in ErrNotSent, and the upstream executes nothing.
func TestNotSent(t *testing.T) {
	closed := testenv.FreeAddr()
	s := serve(t, nil, always(created))
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for _, test := range []struct {
		name, url string
		change    func(*http.Request) *http.Request
	}{
		{name: "refused", url: "http://" + closed},
		{name: "refused h2c", url: "h2c://" + closed},
		{name: "no socket", url: "unix:///nowhere/to.sock"},
		{name: "no such host", url: "http://idemproxy.invalid:1"},
		{name: "handshake timeout", url: "https://" + s.Addr().String()},
		{name: "already canceled", change: func(r *http.Request) *http.Request { return r.WithContext(canceled) }},
		{name: "header value", change: func(r *http.Request) *http.Request { r.Header["X"] = []string{"a\r\nB: c"}; return r }},
		{name: "header name", change: func(r *http.Request) *http.Request { r.Header["X: a\r\nB"] = []string{"c"}; return r }},
		{name: "target", change: func(r *http.Request) *http.Request { r.URL.Opaque = "/a HTTP/1.1\r\nB: c"; return r }},
		{name: "method", change: func(r *http.Request) *http.Request { r.Method = "PO ST"; return r }},
		{name: "trailer", change: func(r *http.Request) *http.Request { r.Trailer = http.Header{"X": {"a\nb"}}; return r }},
		{name: "short body", change: func(r *http.Request) *http.Request { r.ContentLength++; return r }},
		{name: "long body", change: func(r *http.Request) *http.Request { r.ContentLength--; return r }},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.url == "" {
				test.url = s.url()
			}
			u := connect(t, test.url, func(c *Config) { c.ConnectTimeout = 300 * time.Millisecond })
			req := request(t, u, "POST", "/", "body")
			if test.change != nil {
				req = test.change(req)
			}
			_, _, err := roundTrip(u.Guarded, req)
			wantNotSent(t, err)
		})
	}
	if n := s.executed.Load(); n != 0 {
		t.Errorf("got %d executions, want 0", n)
	}
}

func TestRequestBodyReadError(t *testing.T) {
	s := serve(t, nil, always(created))
	u := connect(t, s.url())
	broken := errors.New("broken")
	reader, writer := io.Pipe()
	go func() {
		io.Copy(writer, bytes.NewReader(make([]byte, 100<<10)))
		writer.CloseWithError(broken)
	}()
	req := request(t, u, "POST", "/", "")
	req.ContentLength, req.Body = 200<<10, reader
	_, _, err := roundTrip(u.Guarded, req)
	if wantUnknown(t, err); !errors.Is(err, broken) || s.executed.Load() != 0 {
		t.Errorf("got %d executions and error %v, want 0 and the body's error", s.executed.Load(), err)
	}
}
