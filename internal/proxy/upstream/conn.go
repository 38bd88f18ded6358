package upstream

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"
)

const (
	writeBufferSize = 32 << 10
	// writeGrace is how long the end of a request is waited for when the response is complete.
	writeGrace = 5 * time.Millisecond
)

var errUnfinished = errors.New("the upstream responded before it had the whole request")

// A conn is a connection of http1. It serves one request at a time. Its own Read and Write are
// those below TLS.
type conn struct {
	net.Conn
	stream net.Conn // carries HTTP: the conn itself, or TLS over it
	reader *bufio.Reader
	writer *bufio.Writer
	limit  *io.LimitedReader // between stream and reader

	pool      *http1
	expiry    *time.Timer   // see expire
	onTrial   bool          // see put
	bodiless  bool          // the last response may have no body, but some services send one after it
	keepAlive time.Duration // for which the service promised to keep it, halved
	reused    bool
	client    any  // see clientOf
	login     bool // the connection carries one, and is this client's only

	readAvailable func([]byte) (int, error)
	dontWait      bool // Read calls readAvailable

	// Of the present request:
	unwatch     func() bool  // stops watching its context
	writing     chan error   // has the result when another goroutine has written it; nil: there is none
	proceed     chan bool    // whether the upstream wants a body that expects 100 Continue
	writeErr    error        // set when it is written
	written     atomic.Int64 // bytes
	writeFailed atomic.Bool  // by the network, not by the request's body
}

// open prepares a new connection for its first request. A nil config means no TLS.
func (c *conn) open(ctx context.Context, config *tls.Config) (err error) {
	c.stream = c
	if config != nil {
		secure := tls.Client(c, config)
		if err := secure.HandshakeContext(ctx); err != nil {
			return fmt.Errorf("TLS handshake: %w", err)
		}
		c.stream = secure
	}
	c.limit = &io.LimitedReader{R: c.stream, N: math.MaxInt64}
	c.reader = bufio.NewReader(c.limit)
	c.writer = bufio.NewWriterSize(c.stream, writeBufferSize)
	c.expiry = time.AfterFunc(idleTimeout, func() { c.pool.expire(c) })
	c.expiry.Stop()
	c.readAvailable, err = availableReader(c.Conn)
	return err
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	c.written.Add(int64(len(p))) // before, for the upstream may act and close before Write returns
	n, err := c.Conn.Write(p)
	c.written.Add(int64(n - len(p)))
	if err != nil {
		c.writeFailed.Store(true)
	}
	return n, err
}

// CloseWrite ends what is written.
func (c *conn) CloseWrite() error { return closeWrite(c.Conn) }

var errTruncated = errors.New("the upstream closed the connection without saying so in TLS")

// Read implements net.Conn.
func (c *conn) Read(p []byte) (n int, err error) {
	if c.dontWait {
		n, err = c.readAvailable(p)
	} else {
		n, err = c.Conn.Read(p)
	}
	if c.stream != c && errors.Is(err, io.EOF) {
		// crypto/tls would take it for the end of a response that has no length (RFC 9112, 9.8).
		return n, errTruncated
	}
	return n, err
}

// usable reports whether an idle connection is open, and nothing came that nobody asked for.
func (c *conn) usable() bool {
	c.dontWait = true
	defer func() { c.dontWait = false }()
	_, err := c.reader.Peek(1)
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// errSilent says that the upstream ended a connection that it had kept, and sent nothing on it.
var errSilent = errors.New("the upstream closed a kept connection")

// roundTrip sends a request on this connection only.
func (c *conn) roundTrip(req *http.Request) (*http.Response, error) {
	c.written.Store(0)
	c.login = c.login || IsConnectionAuth(req.Header["Authorization"])
	c.unwatch = context.AfterFunc(req.Context(), func() { _ = c.Close() })
	c.startWrite(req)
	res, err := c.readResponse(req)
	if err == nil {
		return res, nil
	}
	c.release(false)
	if err = c.cause(req, err); errors.Is(err, errSilent) {
		c.pool.failed()
	}
	if c.written.Load() == 0 || !c.reused && refusesCertificate(err) {
		return nil, notSent(err)
	}
	return nil, err
}

// release ends a request. The connection is kept for the next one if it may be.
func (c *conn) release(keep bool) {
	if !keep {
		_ = c.Close()
	}
	if c.writing != nil {
		// The rest of a request that is in memory is there at once; a client's upload may never end.
		select {
		case c.writeErr = <-c.writing:
		case <-time.After(writeGrace):
			c.writeErr = errUnfinished
		}
	}
	if !c.unwatch() || !keep || c.writeErr != nil {
		_ = c.Close()
		return
	}
	c.reused = true
	if !c.pool.put(c) {
		_ = c.stream.Close()
	}
}
