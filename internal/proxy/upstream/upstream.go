// Package upstream sends requests to the service behind the proxy, and none of them twice.
//
// http1.go keeps connections. conn.go uses one for a request, which write.go writes while read.go reads
// the response. http2.go has connections that requests share, and body.go lets it repeat a refused one.
// unguarded.go has what is different for requests that no rule guards.
package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"idemproxy/internal/proxy/livefile"
)

// ErrNotSent marks errors that prove that the upstream did not act on a guarded request:
// there was no connection, nothing was written, or the upstream said that it did not process
// it. After any other error the request may have been executed. Check it before timeouts:
// a dial that took too long is both.
var ErrNotSent = errors.New("request not sent")

func notSent(err error) error { return fmt.Errorf("%w: %w", ErrNotSent, err) }

const (
	// idleTimeout is how long an HTTP/1.1 connection waits for its next request. It is shorter
	// than the shortest that is common for servers (gunicorn: 2 s): a request that is written
	// while the server closes the connection has an unknown outcome.
	idleTimeout = 1500 * time.Millisecond
	// idleTimeoutLogin may be longer: after it, people have to log in again.
	idleTimeoutLogin = time.Minute
	// settleTime is how long a service has to leave connections open before any is used again.
	settleTime = 50 * time.Millisecond
	// trials is how many.
	trials = 10
	// idleTimeoutHTTP2 may be longer: a server announces the end with GOAWAY.
	idleTimeoutHTTP2 = 90 * time.Second
	// maxHeaderBytes bounds the header of a response, and that of each 1xx response before it.
	maxHeaderBytes = 1 << 20
)

// An Upstream is the service behind the proxy.
type Upstream struct {
	// URL has the scheme (http or https) and the host of every outgoing request.
	URL *url.URL
	// Guarded sends guarded requests. Its errors wrap ErrNotSent where that is proven.
	Guarded http.RoundTripper
	// Unguarded sends all other requests. If a kept connection ends without a response, it repeats a
	// request that is safe and has no idempotency key, once.
	Unguarded http.RoundTripper

	config  Config
	network string
	address string
	tls     *tls.Config
	closers []interface{ CloseIdleConnections() }
}

// New returns an Upstream without connecting. Failed reloads of the client certificate go to report.
func New(c Config, report livefile.Reporter) (*Upstream, error) {
	target, err := c.target()
	if err != nil {
		return nil, fmt.Errorf("upstream.url: %w", err)
	}
	u := &Upstream{URL: &url.URL{Scheme: "http", Host: target.Host}, config: c, network: "tcp", address: target.Host}
	if target.Port() == "" {
		u.address = net.JoinHostPort(target.Hostname(), map[string]string{"http": "80", "h2c": "80", "https": "443"}[target.Scheme])
	}
	switch target.Scheme {
	case "h2c":
		u.Guarded, u.Unguarded = u.http2()
	case "https":
		u.URL.Scheme = "https"
		if u.tls, err = c.TLS.config(target.Hostname(), report); err != nil {
			return nil, fmt.Errorf("upstream.tls: %w", err)
		}
		// The request decides on the protocol, not the server: gRPC needs HTTP/2. Everything else
		// gets HTTP/1.1, which can upgrade, and where written bytes can be counted.
		guarded1, unguarded1 := u.http1()
		guarded2, unguarded2 := u.http2()
		u.Guarded, u.Unguarded = byProtocol{guarded1, guarded2}, byProtocol{unguarded1, unguarded2}
	case "unix":
		u.URL.Host, u.network, u.address = "localhost", "unix", target.Path
		u.Guarded, u.Unguarded = u.http1()
	default:
		u.Guarded, u.Unguarded = u.http1()
	}
	return u, nil
}

// Close closes the idle connections. Requests that are running end undisturbed.
func (u *Upstream) Close() {
	for _, c := range u.closers {
		c.CloseIdleConnections()
	}
}

func (u *Upstream) http1() (guarded, unguarded http.RoundTripper) {
	h := &http1{upstream: u, tls: u.tlsFor("http/1.1")}
	u.closers = append(u.closers, h)
	return h, unguardedHTTP1{h}
}

func (u *Upstream) http2() (guarded, unguarded http.RoundTripper) {
	h := &http2{upstream: u, tls: u.tlsFor("h2")}
	u.closers = append(u.closers, h)
	return h, unguardedHTTP2{h}
}

// tlsFor is the TLS of connections that speak one protocol; nil if there is none.
func (u *Upstream) tlsFor(protocol string) *tls.Config {
	config := u.tls.Clone()
	if config != nil {
		config.NextProtos = []string{protocol}
	}
	return config
}

// dialHTTP2 makes a connection that many requests share. TCP finds out within half a minute that the
// other end has vanished. HTTP/2's pings would do that too, but gRPC services end a connection that
// sends more than one in five minutes.
//
// An HTTP/1.1 service may be busy for longer before it reads a request, which looks the same to TCP.
func (u *Upstream) dialHTTP2(ctx context.Context) (net.Conn, error) {
	return u.dial(ctx, net.Dialer{
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3},
		Control:         setUserTimeout,
	})
}

// byProtocol sends gRPC over HTTP/2 and everything else over HTTP/1.1.
type byProtocol struct{ http1, http2 http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (b byProtocol) RoundTrip(req *http.Request) (*http.Response, error) {
	// gRPC-Web is another type, and works over HTTP/1.1.
	rest, ok := strings.CutPrefix(req.Header.Get("Content-Type"), "application/grpc")
	if ok && (rest == "" || rest[0] == '+' || rest[0] == ';') {
		return b.http2.RoundTrip(req)
	}
	return b.http1.RoundTrip(req)
}
