package upstream

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	h2 "golang.org/x/net/http2"
)

// http2Backoff is the base delay before retrying after a refused stream.
const http2Backoff = 50 * time.Millisecond

// http2 is an HTTP/2 transport with a connection pool. As with HTTP/1.1, a connection serves one
// request at a time. Multiplexed requests would share a flow-control window, which one unread body
// can exhaust, and would all fail when one of them makes the server close the connection. Filtering
// such requests would require knowing each server's limits.
//
// The transport retries a request only if no stream was opened for it or the upstream refused the
// stream. http.Transport does the same, but it cannot rewind most bodies, and its errors do not
// show whether the request was processed. Its pool also sends requests before the server preface
// has arrived.
type http2 struct {
	upstream *Upstream

	mu   sync.Mutex
	idle []*http2Conn // LIFO: the most recently used connection is last
}

// RoundTrip implements http.RoundTripper. The caller must close the response body.
func (h *http2) RoundTrip(req *http.Request) (*http.Response, error) {
	out := req
	if !noBody(req) && req.GetBody == nil {
		body := &rewindableBody{ReadCloser: req.Body}
		defer body.stopBuffering()
		out = req.WithContext(req.Context())
		out.Body = body
		out.GetBody = body.rewind
	}

	for start, retries := time.Now(), 0; ; retries++ {
		c, err := h.reserve(req)
		if err != nil {
			closeBody(req)
			return nil, notSent(err)
		}
		res, retry, err := h.send(c, out)
		if err == nil {
			return res, nil
		}

		c.abort()
		inTime := retries == 0 || time.Since(start) < h.upstream.config.ConnectTimeout
		if retry && req.Context().Err() == nil && inTime {
			out = rewind(out)
			if out != nil {
				time.Sleep(time.Duration(retries) * http2Backoff)
				continue
			}
		}
		closeBody(req)
		return nil, err
	}
}

// send makes one attempt. If it fails, retry reports whether another attempt is safe and may
// succeed.
func (h *http2) send(c *http2Conn, req *http.Request) (res *http.Response, retry bool, err error) {
	ctx := req.Context()
	s := &stream{pool: h, conn: c}
	trace := &httptrace.ClientTrace{
		WroteHeaders: func() { s.opened.Store(true) },
		WroteRequest: func(info httptrace.WroteRequestInfo) { s.sent.Store(info.Err == nil) },
	}

	res, err = c.RoundTrip(req.WithContext(httptrace.WithClientTrace(ctx, trace)))
	switch {
	case err == nil && !isValidStatus(res.StatusCode):
		// http.Transport accepts these, but http.ResponseWriter panics on them
		_ = res.Body.Close()
		return nil, false, fmt.Errorf("unexpected response: HTTP/2, status %d", res.StatusCode)
	case err == nil:
		s.body = res.Body
		s.status = res.StatusCode
		res.Body = s
		c.window.reset(s)
		return res, false, nil
	case streamRefused(err):
		return nil, true, notSent(err)
	// A canceled request cannot be reported as not sent, because its headers may still be written
	// after RoundTrip returns.
	case !s.opened.Load() && ctx.Err() == nil:
		// If the connection is still usable, net/http has rejected the request itself. It reports a
		// connection that closed before its first stream as available.
		return nil, c.Available() == 0 || c.Err() != nil, notSent(err)
	case c.reused && ctx.Err() == nil && c.Err() != nil:
		err = fmt.Errorf("%w: %w", errIdleClosed, err)
	}
	return nil, false, err
}

// streamRefused reports whether err proves that the upstream did not process the stream (RFC 9113,
// sections 6.8 and 8.7): RST_STREAM with REFUSED_STREAM, or GOAWAY with a lower stream ID. net/http
// exposes the latter only as error text, which TestNetHTTPReportsRefusedStreams checks.
func streamRefused(err error) bool {
	if stream, ok := errors.AsType[h2.StreamError](err); ok {
		return stream.Code == h2.ErrCodeRefusedStream
	}
	text := err.Error()
	return text == "http2: Transport received Server's graceful shutdown GOAWAY" ||
		strings.HasPrefix(text, "http2: Transport received GOAWAY from server ErrCode:")
}

// isValidStatus reports whether status has three digits.
func isValidStatus(status int) bool { return 100 <= status && status <= 999 }

// reserve returns an idle or new connection on which a stream has been reserved for req.
func (h *http2) reserve(req *http.Request) (*http2Conn, error) {
	ctx := req.Context()
	if err := ctx.Err(); err != nil {
		return nil, err // don't waste a connection
	}

	for c := h.pop(); c != nil; c = h.pop() {
		// Reserve fails only after net/http's read loop has seen a close or a GOAWAY frame. That
		// loop can lag on a busy machine, so also discard a connection whose socket is closed or
		// has unread data.
		if time.Until(c.retireAt) <= 0 || !isQuiet(c.socket) {
			_ = c.Close()
			continue
		}
		if err := checkSend(ctx); err != nil {
			h.put(c) // see http1.putBack
			return nil, err
		}
		if c.Reserve() == nil {
			c.reused = true
			return c, nil
		}
		_ = c.Close()
	}

	c, err := h.connect(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkSend(ctx); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// hasIdle implements Upstream.HasIdleConnection.
func (h *http2) hasIdle(before time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.idle, func(c *http2Conn) bool {
		return time.Until(c.retireAt) > 0 && isQuiet(c.socket) && c.opened.Before(before)
	})
}

// pop removes and returns the most recently used idle connection, or nil if there is none.
func (h *http2) pop() *http2Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := len(h.idle)
	if n == 0 {
		return nil
	}
	c := h.idle[n-1]
	h.idle = slices.Delete(h.idle, n-1, n)
	return c
}

// put adds c to the pool. It evicts the oldest connection if the pool is full, or if net/http has
// closed that connection after idleTimeout.
func (h *http2) put(c *http2Conn) {
	var evicted *http2Conn
	h.mu.Lock()
	h.idle = append(h.idle, c)
	if config := &h.upstream.config; !config.KeepAlive || len(h.idle) > config.MaxIdleConns || h.idle[0].Err() != nil {
		evicted = h.idle[0]
		h.idle = slices.Delete(h.idle, 0, 1)
	}
	h.mu.Unlock()
	if evicted != nil {
		_ = evicted.Close()
	}
}

// CloseIdleConnections closes all idle connections.
func (h *http2) CloseIdleConnections() {
	h.mu.Lock()
	closing := h.idle
	h.idle = nil
	h.mu.Unlock()
	for _, c := range closing {
		_ = c.Close()
	}
}

// A stream tracks one request, and is the body of its response. Closing it frees the connection.
type stream struct {
	pool   *http2
	conn   *http2Conn
	body   io.ReadCloser
	status int

	opened   atomic.Bool // the request header was written
	sent     atomic.Bool // the whole request was written
	received atomic.Bool // the whole response was read
	closed   atomic.Bool
}

// Read implements io.Reader.
func (s *stream) Read(p []byte) (int, error) {
	n, err := s.body.Read(p)
	s.conn.window.grow(s, n)
	if errors.Is(err, io.EOF) {
		s.received.Store(true)
	}
	return n, err
}

// Close implements io.Closer. The connection is reused only after an uneventful exchange. Servers
// close connections that reset too many streams or send malformed requests, and the next request
// must not pay for that.
func (s *stream) Close() error {
	if s.closed.Swap(true) {
		return nil
	}
	err := s.body.Close()
	s.conn.window.reset(nil)
	if s.sent.Load() && s.received.Load() && !rejectsMessage(s.status) {
		s.pool.put(s.conn)
	} else {
		s.conn.abort()
	}
	return err
}

// rejectsMessage reports whether servers use status for a request that they could not parse or
// receive, after which some close the connection.
func rejectsMessage(status int) bool {
	switch status {
	case http.StatusBadRequest, http.StatusRequestTimeout, http.StatusRequestEntityTooLarge,
		http.StatusRequestURITooLong, http.StatusRequestHeaderFieldsTooLarge:
		return true
	}
	return false
}
