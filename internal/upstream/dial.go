package upstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

// A Waiter is asked before its request waits for the upstream, and before the request is sent.
type Waiter interface {
	// BeginWaiting limits the number of requests that wait for an unreachable upstream, and their memory.
	// It returns a function to call when the wait is over, or nil if a limit has been reached.
	BeginWaiting() (end func())
	// CheckSend is called once a connection is ready, just before the first byte is written. If it fails,
	// RoundTrip returns its error together with ErrNotSent.
	CheckSend() error
}

type (
	waiterKey   struct{}
	dialOnceKey struct{} // makes a request fail instead of waiting for an unreachable upstream
)

// WithWaiter returns a copy of ctx that carries w for the requests with that context.
func WithWaiter(ctx context.Context, w Waiter) context.Context {
	return context.WithValue(ctx, waiterKey{}, w)
}

func checkSend(ctx context.Context) error {
	if w, ok := ctx.Value(waiterKey{}).(Waiter); ok {
		return w.CheckSend()
	}
	return nil
}

var errTooManyWaiting = errors.New("upstream is unreachable and too many requests are waiting for it")

// maxDialBackoff is the longest delay between two connection attempts.
const maxDialBackoff = 200 * time.Millisecond

// redial calls attempt until that returns false, and returns its error. It retries with backoff until
// ctx is done, so that requests survive an upstream restart.
func redial(ctx context.Context, attempt func() (retry bool, err error)) error {
	retry, err := attempt()
	if !retry || errors.Is(err, errLoop) || ctx.Err() != nil || ctx.Value(dialOnceKey{}) != nil {
		return err
	}
	if w, ok := ctx.Value(waiterKey{}).(Waiter); ok {
		end := w.BeginWaiting()
		if end == nil {
			return fmt.Errorf("%w: %w", errTooManyWaiting, err)
		}
		defer end()
	}
	for backoff := 10 * time.Millisecond; retry; backoff = min(2*backoff, maxDialBackoff) {
		select {
		case <-ctx.Done():
			return err // the attempt's error is more informative than ctx.Err()
		case <-time.After(backoff):
		}
		var nextErr error
		retry, nextErr = attempt()
		// If this attempt failed only because ctx is done, keep the earlier, more informative error.
		// Check nextErr too, because ctx.Err may still be nil just after the deadline.
		expired := ctx.Err() != nil || errors.Is(nextErr, os.ErrDeadlineExceeded) || errors.Is(nextErr, context.DeadlineExceeded)
		if nextErr == nil || !expired {
			err = nextErr
		}
	}
	return err
}

// loopbackBuffer is the size of the kernel's receive buffer for an upstream on the same host. Linux would
// grow it to megabytes for each slow download, and cgroup v2 counts those toward the container's memory.
const loopbackBuffer = 128 << 10

func (u *Upstream) dial(ctx context.Context, dialer net.Dialer) (net.Conn, error) {
	c, err := dialer.DialContext(ctx, u.network, u.address)
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c, err
	}
	local, remote := tcp.LocalAddr().(*net.TCPAddr), tcp.RemoteAddr().(*net.TCPAddr)
	if u.isOwnListener(local, remote) {
		abort(c)
		return nil, errLoop
	}
	if local.IP.IsLoopback() {
		_ = tcp.SetReadBuffer(loopbackBuffer) // only an optimization
	}
	return c, nil
}

var errLoop = errors.New("upstream.url resolves to this proxy's own server.listen; set it to the address of the service behind the proxy")

// AvoidLoop makes connections to the proxy's own listener fail. Otherwise, one request would be forwarded until
// no file descriptor is left. Each connection is checked, because a name can resolve differently at any time.
func (u *Upstream) AvoidLoop(listener net.Addr) {
	if addr, ok := listener.(*net.TCPAddr); ok {
		u.ownListener.Store(addr)
	}
}

func (u *Upstream) isOwnListener(local, remote *net.TCPAddr) bool {
	own := u.ownListener.Load()
	if own == nil || own.Port != remote.Port {
		return false
	}
	if own.IP.IsUnspecified() {
		return remote.IP.IsLoopback() || remote.IP.Equal(local.IP) // a host connects to its own address from that address
	}
	return own.IP.Equal(remote.IP)
}

// abort closes the socket of a failed or abandoned request with a TCP reset. After a normal close, the
// local port would stay in TIME_WAIT for a minute, so a client that cancels 500 requests per second
// could use up all ports.
func abort(socket net.Conn) {
	if tcp, ok := socket.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = socket.Close()
}
