package listener

import (
	"errors"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"
)

// MinProgress is what a client must send or take within a timeout, in bytes, to be given the same time
// again: 32 KiB a minute, so that one that moves 1 KiB a second on average is safe.
func MinProgress(timeout time.Duration) int { return max(1, int(timeout.Minutes()*(32<<10))) }

// minRateListener makes TCP connections that wait for a client only while it takes something.
type minRateListener struct {
	net.Listener
	timeout time.Duration
	closed  *atomic.Bool // see Server
	tls     bool
}

// Accept implements net.Listener.
func (l minRateListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	limitUnsent(c.(*net.TCPConn))
	return minRateConn{c, l.timeout, l.closed, l.tls}, nil
}

// minRateConn is a connection on which a write fails when the client makes no progress. Waiting
// between writes is not bounded: an event stream may be silent.
type minRateConn struct {
	net.Conn
	timeout time.Duration
	closed  *atomic.Bool // see Server
	tls     bool
}

// Write implements net.Conn.
func (c minRateConn) Write(p []byte) (int, error) {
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
		if n < MinProgress(c.timeout) || !errors.Is(err, os.ErrDeadlineExceeded) {
			return written, err
		}
	}
}

// CloseWrite passes on what net/http asks of a connection that it hands over.
func (c minRateConn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }

// LocalAddr is in the context of each request, so that resetOnAbort finds the connection.
func (c minRateConn) LocalAddr() net.Addr { return connAddr{c.Conn.LocalAddr(), c.Conn.(*net.TCPConn)} }

type connAddr struct {
	net.Addr
	conn *net.TCPConn
}

// ResetOnAbort calls serve, and resets the connection of an HTTP/1.0 client if serve panics or the process
// is killed. Such a client takes an orderly close for the end of the response.
func ResetOnAbort(r *http.Request, serve func()) {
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
