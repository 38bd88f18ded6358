package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

type connKey struct{}

// forEachHTTP2 runs test against an h2c server and a TLS server. Both respond with the address of
// the connection, unless handle, which may be nil, has written a response.
func forEachHTTP2(t *testing.T, handle http.HandlerFunc, test func(t *testing.T, u *Upstream, open *atomic.Int32), change ...func(*Config)) {
	t.Helper()
	for _, scheme := range []string{"h2c", "https"} {
		t.Run(scheme, func(t *testing.T) {
			s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/" {
					handle(w, r)
					return
				}
				io.Copy(io.Discard, r.Body)
				io.WriteString(w, r.RemoteAddr)
			}))
			var open atomic.Int32
			s.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) }
			s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
				open.Add(map[http.ConnState]int32{http.StateNew: 1, http.StateClosed: -1}[state])
			}
			options := change
			if scheme == "h2c" {
				s.Config.Protocols = new(http.Protocols)
				s.Config.Protocols.SetUnencryptedHTTP2(true)
				s.Start()
			} else {
				var trusted func(*Config)
				s.TLS, trusted = trust(t)
				s.TLS.NextProtos, s.EnableHTTP2, options = nil, true, append(options, trusted)
				s.StartTLS()
			}
			t.Cleanup(s.Close)
			test(t, connect(t, scheme+"://"+s.Listener.Addr().String(), options...), &open)
		})
	}
}

// call builds a gRPC request, which uses HTTP/2 with both h2c and TLS.
func call(t *testing.T, u *Upstream, target, body string) *http.Request {
	t.Helper()
	req := request(t, u, "POST", target, body)
	req.Header.Set("Content-Type", "application/grpc")
	return req
}

// connectionOf sends an ordinary request and returns the address of the connection that it used.
func connectionOf(t *testing.T, u *Upstream, rt http.RoundTripper) string {
	t.Helper()
	_, addr, err := roundTrip(rt, call(t, u, "/", "x"))
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// awaitReuse waits until two consecutive requests use the same connection, and returns its address.
func awaitReuse(t *testing.T, u *Upstream, rt http.RoundTripper) (addr string) {
	t.Helper()
	testenv.Eventually(t, "a connection is reused", func() bool {
		addr = connectionOf(t, u, rt)
		return addr == connectionOf(t, u, rt)
	})
	return addr
}

func TestHTTP2PoolsAreSeparate(t *testing.T) {
	forEachHTTP2(t, nil, func(t *testing.T, u *Upstream, open *atomic.Int32) {
		if awaitReuse(t, u, u.Guarded) == awaitReuse(t, u, u.Unguarded) {
			t.Error("guarded and unguarded requests used the same connection")
		}
		testenv.Eventually(t, "the idle connections are closed", func() bool { return open.Load() == 0 })
	})
}

func TestHTTP2KeepAliveOff(t *testing.T) {
	forEachHTTP2(t, nil, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		if first := connectionOf(t, u, u.Guarded); first == connectionOf(t, u, u.Guarded) {
			t.Error("a connection was reused")
		}
	}, func(c *Config) { c.KeepAlive = false })
}

// A running request survives another request that makes the server close its connection, and is not
// blocked by an unread request body or response.
func TestHTTP2RequestsAreIsolated(t *testing.T) {
	handle := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/echo":
			http.NewResponseController(w).Flush()
			io.Copy(w, r.Body)
		case "/close":
			c := r.Context().Value(connKey{}).(net.Conn)
			if secure, ok := c.(*tls.Conn); ok {
				c = secure.NetConn()
			}
			c.Close()
		case "/stall":
			w.Write(make([]byte, 8<<20))
			<-r.Context().Done()
		}
	}
	forEachHTTP2(t, handle, func(t *testing.T, u *Upstream, open *atomic.Int32) {
		for _, rt := range []http.RoundTripper{u.Guarded, u.Unguarded} {
			req := call(t, u, "/echo", "")
			body, upload := io.Pipe()
			req.Body = body
			running, err := rt.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			stalled, err := rt.RoundTrip(call(t, u, "/stall", strings.Repeat("x", 2<<20)))
			if err != nil {
				t.Fatal(err)
			}
			_, _, err = roundTrip(rt, call(t, u, "/close", "x"))
			wantUnknown(t, err)
			want := strings.Repeat("y", 100<<10)
			go func() {
				io.WriteString(upload, want)
				upload.Close()
			}()
			if got, err := io.ReadAll(running.Body); err != nil || string(got) != want {
				t.Errorf("got %d bytes and error %v, want %d bytes", len(got), err, len(want))
			}
			running.Body.Close()
			stalled.Body.Close()
		}
		u.Close()
		testenv.Eventually(t, "all connections are closed", func() bool { return open.Load() == 0 })
	})
}

func TestHTTP2ConnectionIsNotReusedAfterTrouble(t *testing.T) {
	handle := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Peer", r.RemoteAddr)
		status, _ := strconv.Atoi(r.URL.Path[1:])
		w.WriteHeader(status)
		if status == http.StatusOK {
			http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	}
	forEachHTTP2(t, handle, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		// The 200 is abandoned, and the 204 arrives before the upload is complete.
		for status, size := range map[int]int{200: 0, 204: 2 << 20, 400: 0, 431: 0} {
			res, err := u.Guarded.RoundTrip(call(t, u, fmt.Sprint("/", status), strings.Repeat("x", size)))
			if err != nil {
				t.Fatal(err)
			}
			if status != http.StatusOK {
				io.Copy(io.Discard, res.Body)
			}
			res.Body.Close()
			if connectionOf(t, u, u.Guarded) == res.Header.Get("Peer") {
				t.Errorf("the connection was reused after status %d", status)
			}
		}
	})
}

// A request that net/http rejects is not retried. The connect timeout is long, so that retries
// would last until the request's deadline.
func TestHTTP2InvalidRequestIsNotRetried(t *testing.T) {
	forEachHTTP2(t, nil, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		for _, value := range []string{"a\x00b", strings.Repeat("x", 2<<20)} {
			req := call(t, u, "/", "x")
			req.Header.Set("Cookie", value)
			_, _, err := roundTrip(u.Guarded, req)
			if wantNotSent(t, err); req.Context().Err() != nil {
				t.Fatal("the request was retried until its deadline")
			}
		}
	}, func(c *Config) { c.ConnectTimeout = time.Hour })
}

func TestHTTP2EveryStreamRefused(t *testing.T) {
	url, streams := serveHTTP2(t, func(c net.Conn, _ int, stream uint32) bool {
		if stream != 0 {
			writeFrame(c, frameReset, 0, stream, 0, 0, 0, 7)
		}
		return true
	})
	u := connect(t, url, func(c *Config) { c.ConnectTimeout = time.Second })
	_, _, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "x"))
	if wantNotSent(t, err); streams.Load() < 2 {
		t.Errorf("got %d streams, want at least 2", streams.Load())
	}
}

// The idle timeout does not apply to a connection that is waiting for the server's preface.
func TestHTTP2SlowPreface(t *testing.T) {
	t.Parallel()
	url, _ := serveHTTP2(t, func(c net.Conn, _ int, stream uint32) bool {
		if stream == 0 {
			time.Sleep(idleTimeout + 100*time.Millisecond)
		}
		return stream == 0 || noContent(c, stream)
	})
	u := connect(t, url, func(c *Config) { c.ConnectTimeout = 15 * time.Second })
	if _, _, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "x")); err != nil {
		t.Error(err)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Go's server accepts frames of 1 MiB, which must not determine the size of an upload's buffer.
func TestHTTP2UploadBufferIsSmall(t *testing.T) {
	forEachHTTP2(t, nil, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		req := call(t, u, "/", "")
		req.Body = io.NopCloser(readerFunc(func(p []byte) (int, error) {
			if len(p) > maxFrameSize {
				return 0, errors.New("the buffer is larger than maxFrameSize; prefaceConn (http2_conn.go) relies on net/http reading the whole SETTINGS frame in its first Read")
			}
			return 0, io.EOF
		}))
		if _, _, err := roundTrip(u.Unguarded, req); err != nil {
			t.Error(err)
		}
	})
}

// net/http reports a connection that closed before its first stream as available.
func TestHTTP2RetriesIfNewConnectionHasClosed(t *testing.T) {
	forEachHTTP2(t, nil, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		pool := u.guardedHTTP2
		req := call(t, u, "/", "x")
		c, err := pool.reserve(req)
		if err != nil {
			t.Fatal(err)
		}
		defer c.abort()
		abort(c.socket)
		testenv.Eventually(t, "the connection has closed", func() bool { return c.Err() != nil })
		if _, retry, err := pool.send(c, req); !retry || !errors.Is(err, ErrNotSent) {
			t.Errorf("got retry = %v and error %v, want a retry of an unsent request", retry, err)
		}
	})
}

// A request must not be sent on an idle connection that the upstream has closed, even if net/http
// has not noticed yet. With GOMAXPROCS=1, the next request usually starts before net/http's read
// loop runs.
func TestHTTP2ClosedIdleConnectionIsNotReused(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	conns := make(chan net.Conn, 1)
	handle := func(_ http.ResponseWriter, r *http.Request) { conns <- r.Context().Value(connKey{}).(net.Conn) }
	forEachHTTP2(t, handle, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		for i := range 20 {
			if _, _, err := roundTrip(u.Guarded, call(t, u, "/close", "")); err != nil {
				t.Fatalf("request %d: %v", i, err)
			}
			(<-conns).Close()
		}
	})
}
