package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"time"
)

const (
	// probeOpenTime is how long a new connection must stay open for the upstream to count as ready.
	// Connecting is not enough, because the port forwarder of a stopped container accepts
	// connections and then closes them.
	probeOpenTime = time.Second
	// probeTimeout limits one probe.
	probeTimeout = 10 * time.Second
)

// A Readiness says when a restarted upstream is ready.
type Readiness struct {
	// Path, if set, must return a status other than 404, 502, 503, or 504. Otherwise, a new connection must stay open.
	Path string
	// Probe means that without Path, a probe must pass as well, because a gateway accepts connections without its service.
	Probe bool
}

// WaitReady polls the upstream until it is ready. If ctx is done first, it returns the error from the last attempt.
func (u *Upstream) WaitReady(ctx context.Context, r Readiness) error {
	return redial(ctx, func() (retry bool, err error) {
		if r.Path != "" {
			err = u.probeGet(ctx, "", r.Path, http.StatusNotFound)
		} else if err = u.probeConn(ctx); err == nil && r.Probe {
			err = u.probeGet(ctx, "", u.healthPath())
		}
		return err != nil, err
	})
}

// HasUsefulProbe reports whether a probe shows that the service is up: health_path is set, or "/" passes now.
func (u *Upstream) HasUsefulProbe(ctx context.Context) bool {
	if u.config.HealthPath != "" {
		return u.config.HealthPath != NoProbe
	}
	return u.Probe(ctx, "") == nil
}

func (u *Upstream) healthPath() string { return cmp.Or(u.config.HealthPath, "/") }

// Probe sends a GET request for health_path, or else for "/". It fails on status 502, 503, or 504, on a connection
// error, or if no header arrives within probeTimeout. An empty host selects that of upstream.url. The error
// contains no client data.
func (u *Upstream) Probe(ctx context.Context, host string) error {
	if err := u.probeGet(context.WithValue(ctx, dialOnceKey{}, true), host, u.healthPath()); err != nil {
		return RedactError(err)
	}
	return nil
}

// probeGet fails if a GET request for path gets no response, a gateway error, or one of the given statuses.
func (u *Upstream) probeGet(ctx context.Context, host, path string, failures ...int) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.URL.String()+path, nil)
	if err != nil {
		return err
	}
	req.Host = cmp.Or(host, req.Host)
	req.Header.Set("User-Agent", "idemproxy-probe")
	res, err := u.Unguarded.RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if slices.Contains(append(failures, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout), res.StatusCode) {
		return fmt.Errorf("probe returned status %d", res.StatusCode)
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
