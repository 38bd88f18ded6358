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

const (
	// staysOpen is how long a service that serves leaves a new connection open. The proxies of containers
	// that are away accept connections too, and close them.
	staysOpen = time.Second
	// longestTry bounds the wait for one response of a service that starts.
	longestTry = 10 * time.Second
)

// WaitReady waits until the service responds: a GET of path gets neither 404, 502, 503 nor 504, or, if path is
// empty, a connection stays open. If ctx ends before, it returns why the last try failed.
func (u *Upstream) WaitReady(ctx context.Context, path string) error {
	try := u.tryConnection
	if path != "" {
		try = func(ctx context.Context) error { return u.tryGet(ctx, path) }
	}
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(longestPause):
		}
	}
}

func (u *Upstream) tryGet(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, longestTry)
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
		return fmt.Errorf("it responds with %d", res.StatusCode)
	}
	return nil
}

func (u *Upstream) tryConnection(ctx context.Context) error {
	c, err := u.dial(ctx, net.Dialer{})
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetReadDeadline(time.Now().Add(staysOpen)) // fails only if it is closed, as Read does
	if _, err := c.Read(make([]byte, 1)); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return errors.New("it closes new connections")
	}
	return nil
}
