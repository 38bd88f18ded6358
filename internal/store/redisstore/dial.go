package redisstore

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"idemproxy/internal/livefile"
)

// A dialer establishes authenticated connections. go-redis dials in the background and adds the
// connection to the pool even if the caller has timed out, so a slow handshake does not cause every
// operation to fail.
type dialer struct {
	credentials func(context.Context) (username, password string, err error)
	tls         *livefile.ClientTLS // nil disables TLS
	// certHost is the host name to verify in the certificate of a Cluster node or a replica that
	// is advertised by IP address.
	certHost string
	// sentinel is true if the dialer connects to Sentinels. optionalAuth is true if the dialer
	// reuses the Redis credentials for Sentinels. In that case, it retries without credentials if a
	// Sentinel rejects them.
	sentinel, optionalAuth bool
	// onHello, if set, is called with the "mode" field of the HELLO reply. A Cluster node reports
	// the mode "cluster".
	onHello func(mode string) error
	// verify, if set, is called after HELLO, and may reject the connection.
	verify func(context.Context, net.Conn) error
	// opened, if set, is incremented for each new connection to Redis, before that connection is
	// used.
	opened *atomic.Int64
}

// dial implements the Dialer option of go-redis. The deadline of ctx already reflects the dial
// timeout.
func (d dialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	raw, err := connect(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return d.login(ctx, raw, addr)
}

func connect(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, dialError{err}
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		// Discard unsent data on close, so that the kernel cannot deliver a command after the
		// caller has timed out.
		if err := tcp.SetLinger(0); err != nil {
			_ = conn.Close()
			return nil, dialError{err}
		}
	}
	return conn, nil
}

// login performs the TLS handshake and sends HELLO. It closes conn on failure.
func (d dialer) login(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
	if d.tls != nil {
		secure := tls.Client(conn, d.tlsFor(addr))
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
			return nil, dialError{err}
		}
		conn = secure
	}
	reply, err := d.hello(ctx, conn)
	if err == nil && d.verify != nil && !d.sentinel {
		err = d.verify(ctx, conn)
	}
	if err != nil {
		_ = conn.Close()
		return nil, dialError{err}
	}
	if d.opened != nil && !d.sentinel {
		d.opened.Add(1)
	}
	ready := &helloConn{Conn: conn, reply: reply}
	if socket, ok := conn.(syscall.Conn); ok {
		return plainConn{ready, socket}, nil
	}
	return ready, nil
}

func (d dialer) tlsFor(addr string) *tls.Config {
	c := d.tls.Config()
	if c.ServerName == "" {
		c.ServerName, _, _ = net.SplitHostPort(addr)
		if d.certHost != "" && net.ParseIP(c.ServerName) != nil {
			c.ServerName = d.certHost
		}
	}
	return c
}

// hello authenticates with the HELLO command and returns the server's raw reply. Most error replies
// are returned like any other reply, so that go-redis can fall back to AUTH if the server does not
// support HELLO.
func (d dialer) hello(ctx context.Context, conn net.Conn) ([]byte, error) {
	username, password, err := d.credentials(ctx)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return nil, err
	}

	args := []string{"hello", "2"}
	if password != "" {
		args = append(args, "auth", cmp.Or(username, "default"), password)
	}
	reply, err := roundTrip(conn, args)
	if d.optionalAuth && bytes.HasPrefix(reply, []byte("-WRONGPASS")) {
		reply, err = roundTrip(conn, args[:2])
	}

	text := string(reply)
	switch {
	case errors.Is(err, io.EOF):
		return nil, fmt.Errorf("the server closed the connection after HELLO; proxies that do this, such as twemproxy, are not supported: %w", err)
	case err != nil:
		return nil, fmt.Errorf("send HELLO: %w", err)
	case strings.HasPrefix(text, "-DENIED"), strings.HasPrefix(text, "-ERR max number of clients"):
		// the server closes the connection after these errors
		return nil, errors.New(strings.TrimSpace(text[1:]))
	case d.sentinel && isAuthFailure(text):
		return nil, errors.New("authentication with a Sentinel failed; set redis.sentinel.password and, if the Sentinel uses ACLs, redis.sentinel.username")
	case d.onHello != nil:
		// the value follows as a bulk string, such as "$7\r\ncluster"
		_, rest, _ := strings.Cut(text, "\r\nmode\r\n")
		if mode := strings.Split(rest, "\r\n"); len(mode) > 1 {
			if err := d.onHello(mode[1]); err != nil {
				return nil, err
			}
		}
	}
	return reply, conn.SetDeadline(time.Time{})
}

// roundTrip sends a command and returns the raw RESP2 reply.
func roundTrip(conn net.Conn, args []string) ([]byte, error) {
	request := fmt.Appendf(nil, "*%d\r\n", len(args))
	for _, arg := range args {
		request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(arg), arg)
	}
	if _, err := conn.Write(request); err != nil {
		return nil, err
	}

	const maxReply = 64 << 10
	r := bufio.NewReader(io.LimitReader(conn, maxReply))
	var reply []byte
	for missing := 1; missing > 0; missing-- {
		line, err := r.ReadBytes('\n')
		if err != nil {
			return nil, err
		}
		reply = append(reply, line...)
		n, err := strconv.Atoi(strings.TrimSpace(string(line[1:])))
		if err != nil || n < 0 || n > maxReply {
			continue // a simple string, an error, or a null
		}
		switch line[0] {
		case '*':
			missing += n
		case '$':
			text := make([]byte, n+2)
			if _, err := io.ReadFull(r, text); err != nil {
				return nil, err
			}
			reply = append(reply, text...)
		}
	}
	return reply, nil
}

// A helloConn is a connection on which HELLO has already been sent. go-redis sends another HELLO on
// first use, which would count against the first operation's timeout. To avoid that round trip,
// helloConn discards the second HELLO and answers with the saved reply.
type helloConn struct {
	net.Conn
	reply   []byte
	written bool
}

// Write implements net.Conn.
func (c *helloConn) Write(b []byte) (int, error) {
	if !c.written {
		c.written = true
		if _, command, _ := bytes.Cut(b, []byte("\r\n")); bytes.HasPrefix(command, []byte("$5\r\nhello\r\n")) {
			return len(b), nil
		}
		c.reply = nil
	}
	return c.Conn.Write(b)
}

// Read implements net.Conn.
func (c *helloConn) Read(b []byte) (int, error) {
	if len(c.reply) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.reply)
	c.reply = c.reply[n:]
	return n, nil
}

// A plainConn exposes the socket of a non-TLS connection so that go-redis can check whether the
// connection is still open.
type plainConn struct {
	*helloConn
	socket syscall.Conn
}

// SyscallConn implements syscall.Conn.
func (c plainConn) SyscallConn() (syscall.RawConn, error) { return c.socket.SyscallConn() }

// dialError wraps an error that occurred while dialing, performing the TLS handshake, or
// authenticating.
type dialError struct{ error }

// Unwrap returns the underlying error.
func (e dialError) Unwrap() error { return e.error }

// isAuthFailure reports whether a raw reply says that credentials are missing or wrong.
func isAuthFailure(reply string) bool {
	return strings.HasPrefix(reply, "-NOAUTH") || strings.HasPrefix(reply, "-WRONGPASS")
}
