package upstream

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A server is a fake upstream that parses and counts requests. The test's handler writes the raw
// responses.
type server struct {
	net.Listener
	executed, dials, open atomic.Int32

	mu   sync.Mutex
	seen []string // raw bytes of each request
}

// A handler responds to the nth request and reports whether to keep the connection open.
type handler func(c net.Conn, n int, req *http.Request) bool

func serve(t *testing.T, l net.Listener, handle handler) *server {
	t.Helper()
	if l == nil {
		var err error
		if l, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
	}
	s := &server{Listener: l}
	var running sync.WaitGroup
	var conns sync.Map
	running.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s.dials.Add(1)
			s.open.Add(1)
			conns.Store(c, nil)
			running.Go(func() {
				defer s.open.Add(-1)
				defer c.Close()
				s.serve(c, handle)
			})
		}
	})
	t.Cleanup(func() {
		l.Close()
		conns.Range(func(c, _ any) bool { c.(net.Conn).Close(); return true })
		running.Wait()
	})
	return s
}

func (s *server) serve(c net.Conn, handle handler) {
	var seen bytes.Buffer
	br := bufio.NewReader(io.TeeReader(c, &seen))
	for {
		req, err := http.ReadRequest(br)
		if err != nil {
			return
		}
		if req.Header.Get("X-Unread") == "" {
			body, err := io.ReadAll(req.Body)
			if err != nil {
				return
			}
			req.Body = io.NopCloser(bytes.NewReader(body))
		}
		s.mu.Lock()
		s.seen = append(s.seen, seen.String())
		s.mu.Unlock()
		seen.Reset()
		if !handle(c, int(s.executed.Add(1)), req) {
			return
		}
	}
}

// last returns the bytes of the latest request.
func (s *server) last() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen[len(s.seen)-1]
}

func (s *server) url() string { return "http://" + s.Addr().String() }

func always(response string) handler {
	return func(c net.Conn, _ int, _ *http.Request) bool {
		io.WriteString(c, response)
		return true
	}
}

const created = "HTTP/1.1 201 Created\r\nContent-Length: 2\r\n\r\nok"

// reset configures c to send RST instead of FIN when it is closed.
func reset(c net.Conn) { c.(*net.TCPConn).SetLinger(0) }

func connect(t *testing.T, url string, change ...func(*Config)) *Upstream {
	t.Helper()
	cfg := DefaultConfig()
	cfg.URL = url
	for _, c := range change {
		c(&cfg)
	}
	u, err := New(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(u.Close)
	if h := pool(u); h != nil {
		// reuse connections immediately; TestServerClosesEveryConnection covers the probations in
		// http1.put
		h.passedProbations = requiredProbations
		h.renewals.SetBurst(0) // renew_test.go covers renewals
	}
	return u
}

// request builds a request like those that httputil.ReverseProxy passes to its transport.
func request(t *testing.T, u *Upstream, method, target, body string) *http.Request {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, method, u.URL.String()+target, nil)
	if err != nil {
		t.Fatal(err)
	}
	if body != "" {
		req.ContentLength = int64(len(body))
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(body)), nil }
		req.Body, _ = req.GetBody()
	}
	req.Header["User-Agent"] = []string{""}
	return req
}

func roundTrip(rt http.RoundTripper, req *http.Request) (status int, body string, err error) {
	res, err := rt.RoundTrip(req)
	if err != nil {
		return 0, "", err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	return res.StatusCode, string(b), err
}

// wantUnknown fails the test unless err means that the request may have been executed.
func wantUnknown(t *testing.T, err error) {
	t.Helper()
	if err == nil || errors.Is(err, ErrNotSent) {
		t.Errorf("got error %v, want an error other than ErrNotSent", err)
	}
}

func wantNotSent(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, ErrNotSent) {
		t.Errorf("got error %v, want ErrNotSent", err)
	}
}
