package proxy

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/net/netutil"
)

// progress is what a client must send or take within a timeout, in bytes, to be given the same time
// again: 32 KiB a minute, so that one that moves 1 KiB a second on average is safe.
func progress(timeout time.Duration) int { return max(1, int(timeout.Minutes()*(32<<10))) }

// wrapListener applies the configured limits to l, and TLS if config is not nil. Beyond max_connections,
// clients wait in the kernel's accept queue.
func (s *clientServer) wrapListener(l net.Listener, c ServerConfig, config *tls.Config) net.Listener {
	l = steadyListener{l, c.SendTimeout, &s.closed, config != nil}
	if c.MaxConnections > 0 {
		l = netutil.LimitListener(l, c.MaxConnections)
	}
	if config != nil {
		l = tls.NewListener(l, config)
	}
	return l
}

// steadyListener makes TCP connections that wait for a client only while it takes something.
type steadyListener struct {
	net.Listener
	timeout time.Duration
	closed  *atomic.Bool // see clientServer
	tls     bool
}

// Accept implements net.Listener.
func (l steadyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	boundUnsent(c.(*net.TCPConn))
	return steadyConn{c, l.timeout, l.closed, l.tls}, nil
}

// steadyConn is a connection on which a write fails when the client makes no progress. Waiting
// between writes is not bounded: an event stream may be silent.
type steadyConn struct {
	net.Conn
	timeout time.Duration
	closed  *atomic.Bool // see clientServer
	tls     bool
}

// Write implements net.Conn.
func (c steadyConn) Write(p []byte) (int, error) {
	if c.closed.Load() {
		if c.tls {
			breakTLS(c.Conn.(*net.TCPConn))
		}
		return 0, net.ErrClosed
	}
	written := 0
	for {
		if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
			return written, err
		}
		n, err := c.Conn.Write(p[written:])
		written += n
		if n < progress(c.timeout) || !errors.Is(err, os.ErrDeadlineExceeded) {
			return written, err
		}
	}
}

// CloseWrite passes on what net/http asks of a connection that it hands over.
func (c steadyConn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }

// LocalAddr is in the context of each request, so that resetOnAbort finds the connection.
func (c steadyConn) LocalAddr() net.Addr { return connAddr{c.Conn.LocalAddr(), c.Conn.(*net.TCPConn)} }

type connAddr struct {
	net.Addr
	conn *net.TCPConn
}

// resetOnAbort calls serve, and resets the connection of an HTTP/1.0 client if serve panics or the process
// is killed. Such a client takes an orderly close for the end of the response.
func resetOnAbort(r *http.Request, serve func()) {
	addr, ok := r.Context().Value(http.LocalAddrContextKey).(connAddr)
	if !ok || r.ProtoAtLeast(1, 1) {
		serve()
		return
	}
	_ = addr.conn.SetLinger(0)
	aborted := true
	defer func() {
		if aborted {
			if r.TLS != nil {
				breakTLS(addr.conn)
			}
			_ = addr.conn.Close() // before net/http can send a TLS close_notify
		}
	}()
	serve()
	aborted = false
	_ = addr.conn.SetLinger(-1)
}

// breakTLS sends an invalid TLS record. With OpenSSL 3, nginx takes even a reset without close_notify for
// the regular end of a response, but it does report a record that fails to decrypt.
func breakTLS(conn *net.TCPConn) {
	record := [5 + 32]byte{23, 3, 3, 0, 32} // application data (RFC 8446, section 5.2)
	_ = conn.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	if _, err := conn.Write(record[:]); err == nil {
		_ = conn.SetLinger(-1) // a reset could discard the record
	}
}

// A clientServer is the HTTP server of the main listener.
type clientServer struct {
	*http.Server
	closed atomic.Bool // fails all writes to its connections
}

// Close closes all connections without a TLS close_notify, which would make a truncated HTTP/1.0 response
// look complete.
func (s *clientServer) Close() error {
	s.closed.Store(true)
	return s.Server.Close()
}
