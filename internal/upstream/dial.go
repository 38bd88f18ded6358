package upstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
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

type waiterKey struct{}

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
	if !retry || ctx.Err() != nil {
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
	if tcp, ok := c.(*net.TCPConn); ok && tcp.LocalAddr().(*net.TCPAddr).IP.IsLoopback() {
		_ = tcp.SetReadBuffer(loopbackBuffer) // only an optimization
	}
	return c, err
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

const (
	// probeOpenTime is how long a new connection must stay open for the upstream to count as ready.
	// Connecting is not enough, because the port forwarder of a stopped container accepts
	// connections and then closes them.
	probeOpenTime = time.Second
	// probeTimeout limits one readiness request.
	probeTimeout = 10 * time.Second
)

// WaitReady polls the upstream until a GET request for path returns a status other than 404, 502,
// 503, or 504. If path is empty, WaitReady instead waits until a new connection stays open. If ctx
// is done first, it returns the error from the last attempt.
func (u *Upstream) WaitReady(ctx context.Context, path string) error {
	return redial(ctx, func() (retry bool, err error) {
		if path == "" {
			err = u.probeConn(ctx)
		} else {
			err = u.probeGet(ctx, path)
		}
		return err != nil, err
	})
}

func (u *Upstream) probeGet(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.URL.String()+path, nil)
	if err != nil {
		return err
	}
	res, err := u.Guarded.RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	switch res.StatusCode {
	case http.StatusNotFound, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return fmt.Errorf("readiness request returned status %d", res.StatusCode)
	}
	return nil
}

func (u *Upstream) probeConn(ctx context.Context) error {
	c, err := u.dial(ctx, net.Dialer{})
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetReadDeadline(time.Now().Add(probeOpenTime)) // fails only on a closed connection, which Read reports
	if _, err := c.Read(make([]byte, 1)); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return errors.New("upstream accepted the connection but closed it immediately")
	}
	return nil
}
