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
)

// A dialer makes connections that are ready for commands. go-redis calls it in the background
// and keeps a connection that comes too late for whoever asked for it.
type dialer struct {
	credentials func(context.Context) (username, password string, err error)
	tls         *tls.Config // nil: none
	// certified is the host to expect in certificates of nodes that a Cluster names by IP.
	certified string
	// sentinel is set for Sentinels, guest too if the user is that of Redis: they may not know it.
	sentinel, guest bool
	// greeted gets, if it is set, the mode that the server names: "cluster" for a node of one.
	greeted func(mode string) error
	// opened, if set, counts connections to Redis before their first use.
	opened *atomic.Int64
}

// dial is a Dialer of go-redis, whose contexts have the deadline.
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
		// The kernel would go on delivering what was sent before a connection was given up.
		if err := tcp.SetLinger(0); err != nil {
			_ = conn.Close()
			return nil, dialError{err}
		}
	}
	return conn, nil
}

// login does TLS and says HELLO. It closes the connection if that fails.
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
	if err != nil {
		_ = conn.Close()
		return nil, dialError{err}
	}
	if d.opened != nil && !d.sentinel {
		d.opened.Add(1)
	}
	ready := &greetedConn{Conn: conn, reply: reply}
	if socket, ok := conn.(syscall.Conn); ok {
		return plainConn{ready, socket}, nil
	}
	return ready, nil
}

func (d dialer) tlsFor(addr string) *tls.Config {
	c := d.tls.Clone()
	if c.ServerName == "" {
		c.ServerName, _, _ = net.SplitHostPort(addr)
		if d.certified != "" && net.ParseIP(c.ServerName) != nil {
			c.ServerName = d.certified
		}
	}
	return c
}

// hello logs in and returns the server's reply. An error reply is go-redis' to judge: a server
// that does not know HELLO may know AUTH.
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
	reply, err := ask(conn, args)
	if d.guest && bytes.HasPrefix(reply, []byte("-WRONGPASS")) {
		reply, err = ask(conn, args[:2])
	}
	switch text := string(reply); {
	case errors.Is(err, io.EOF):
		return nil, fmt.Errorf("the server closed the connection at HELLO, as twemproxy does, which is not supported: %w", err)
	case err != nil:
		return nil, fmt.Errorf("say HELLO: %w", err)
	case strings.HasPrefix(text, "-DENIED"), strings.HasPrefix(text, "-ERR max number of clients"):
		return nil, errors.New(strings.TrimSpace(text[1:])) // and closes the connection
	case d.sentinel && (strings.HasPrefix(text, "-NOAUTH") || strings.HasPrefix(text, "-WRONGPASS")):
		return nil, errors.New("a Sentinel refuses the login: set redis.sentinel.password, and username if it has one")
	case d.greeted != nil:
		_, rest, _ := strings.Cut(text, "\r\nmode\r\n") // and $7, cluster
		if mode := strings.Split(rest, "\r\n"); len(mode) > 1 {
			if err := d.greeted(mode[1]); err != nil {
				return nil, err
			}
		}
	}
	return reply, conn.SetDeadline(time.Time{})
}

// ask sends a command and returns the reply as it came.
func ask(conn net.Conn, args []string) ([]byte, error) {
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
			continue // text, or a null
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

// A greetedConn has said HELLO. go-redis begins with HELLO too, on the time of whoever needs the
// connection, and gets the reply that there was.
type greetedConn struct {
	net.Conn
	reply []byte
	asked bool
}

// Write implements net.Conn.
func (c *greetedConn) Write(b []byte) (int, error) {
	if !c.asked {
		c.asked = true
		if _, command, _ := bytes.Cut(b, []byte("\r\n")); bytes.HasPrefix(command, []byte("$5\r\nhello\r\n")) {
			return len(b), nil
		}
		c.reply = nil
	}
	return c.Conn.Write(b)
}

// Read implements net.Conn.
func (c *greetedConn) Read(b []byte) (int, error) {
	if len(c.reply) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.reply)
	c.reply = c.reply[n:]
	return n, nil
}

// A plainConn lets go-redis see on the socket whether the connection still stands.
type plainConn struct {
	*greetedConn
	socket syscall.Conn
}

// SyscallConn implements syscall.Conn.
func (c plainConn) SyscallConn() (syscall.RawConn, error) { return c.socket.SyscallConn() }

// dialError marks what went wrong before there was a connection, TLS and login included.
type dialError struct{ error }

// Unwrap is for errors.As.
func (e dialError) Unwrap() error { return e.error }
