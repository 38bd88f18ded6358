package upstream

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

var errHeaderTooLarge = fmt.Errorf("the response's header is larger than %d bytes", maxHeaderBytes)

// readResponse reads up to the end of the response's header.
func (c *conn) readResponse(req *http.Request) (*http.Response, error) {
	trace := httptrace.ContextClientTrace(req.Context())
	for first := true; ; first = false {
		c.limit.N = maxHeaderBytes
		if err := c.hideCodings(); err != nil {
			if first && c.reused && c.reader.Buffered() == 0 && !errors.Is(err, net.ErrClosed) {
				err = fmt.Errorf("%w: %w", errSilent, err)
			}
			return nil, err
		}
		res, err := http.ReadResponse(c.reader, req)
		switch {
		case err != nil && c.limit.N <= 0:
			return nil, errHeaderTooLarge
		case err != nil:
			return nil, err
		case res.ProtoMajor != 1 || res.StatusCode < 100 || res.StatusCode == http.StatusSwitchingProtocols && req.Header.Get("Upgrade") == "":
			return nil, fmt.Errorf("unexpected response: HTTP/%d, status %d", res.ProtoMajor, res.StatusCode)
		case res.StatusCode >= 200 || res.StatusCode == http.StatusSwitchingProtocols:
			c.limit.N = math.MaxInt64
			c.wantsBody(false)
			c.attach(res)
			return res, nil
		}
		if trace != nil && trace.Got1xxResponse != nil {
			if err := trace.Got1xxResponse(res.StatusCode, textproto.MIMEHeader(res.Header)); err != nil {
				return nil, err
			}
		}
		if res.StatusCode == http.StatusContinue { // last, or net/http sends the client one more for reading its body
			c.wantsBody(true)
		}
	}
}

// wantsBody tells whoever writes a request with "Expect: 100-continue" whether to send its body.
func (c *conn) wantsBody(wants bool) {
	if c.proceed != nil {
		select {
		case c.proceed <- wants:
		default: // it was told, or waits no longer
		}
	}
}

// hideCodings waits for a header, and makes another hop-by-hop header of each Transfer-Encoding in it that
// means nothing: "identity", which old services send, and a second one, which comes from services that
// repeat what they got from another. http.ReadResponse refuses both.
func (c *conn) hideCodings() error {
	for {
		header, _ := c.reader.Peek(c.reader.Buffered())
		coded := false
		for line := range bytes.Lines(header) {
			name, value, _ := bytes.Cut(line, []byte(":"))
			switch {
			case line[len(line)-1] != '\n':
			case len(bytes.TrimSpace(line)) == 0:
				return nil
			case !bytes.EqualFold(name, []byte("Transfer-Encoding")):
			case coded && bytes.EqualFold(bytes.TrimSpace(value), []byte("chunked")), bytes.EqualFold(bytes.TrimSpace(value), []byte("identity")):
				copy(line, "Keep-Alive:       ")
			default:
				coded = true
			}
		}
		if _, err := c.reader.Peek(len(header) + 1); errors.Is(err, bufio.ErrBufferFull) {
			return nil // such a large header comes from no old service
		} else if err != nil {
			return err
		}
	}
}

// attach makes the end of a response release the connection.
func (c *conn) attach(res *http.Response) {
	if res.StatusCode == http.StatusSwitchingProtocols {
		res.Body = upgraded{c.reader, c.stream}
		return
	}
	c.login = c.login || IsConnectionAuth(res.Header["Www-Authenticate"])
	c.keepAlive = keepAlive(res.Header.Get("Keep-Alive"))
	b := &body{Reader: res.Body, conn: c, res: res}
	if res.Body == http.NoBody {
		// A body that should not be there may follow, as with a 204: the next request would read it.
		length := res.Header.Get("Content-Length")
		c.bodiless = length == ""
		b.end(len(res.TransferEncoding) == 0 && (length == "" || length == "0"))
		return
	}
	res.Body = b
}

// keepAlive is half of the time that "Keep-Alive: timeout=5, max=100" promises. Somewhere in the other
// half the upstream's clock may be ahead of ours.
func keepAlive(header string) time.Duration {
	for parameter := range strings.SplitSeq(header, ",") {
		if value, ok := strings.CutPrefix(strings.TrimSpace(parameter), "timeout="); ok {
			if seconds, err := strconv.Atoi(value); err == nil && seconds >= 0 {
				return time.Duration(min(seconds, 1000)) * time.Second / 2
			}
		}
	}
	return math.MaxInt64
}

// An upgraded connection carries another protocol.
type upgraded struct {
	io.Reader
	stream net.Conn
}

// Write implements io.Writer.
func (u upgraded) Write(p []byte) (int, error) { return u.stream.Write(p) }

// Close implements io.Closer.
func (u upgraded) Close() error { return u.stream.Close() }

// CloseWrite tells the upstream that the client has said everything.
func (u upgraded) CloseWrite() error { return closeWrite(u.stream) }

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// cause adds to an error of reading what led to it.
func (c *conn) cause(req *http.Request, err error) error {
	switch ctx := req.Context(); {
	case ctx.Err() != nil:
		return fmt.Errorf("read response: %w", context.Cause(ctx))
	case c.writeErr != nil:
		return fmt.Errorf("write request: %w; read response: %w", c.writeErr, err)
	}
	return fmt.Errorf("read response: %w", err)
}

// A body is the body of a response.
type body struct {
	io.Reader
	conn  *conn
	res   *http.Response
	ended atomic.Bool
}

// Read implements io.Reader. It returns io.EOF only if the body is complete.
func (b *body) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	switch {
	case errors.Is(err, io.EOF):
		b.end(true)
	case err != nil:
		b.end(false)
		err = b.conn.cause(b.res.Request, err)
	}
	return n, err
}

// Close implements io.Closer. It closes the connection of a body that was not read to its end.
func (b *body) Close() error {
	b.end(false)
	return nil
}

func (b *body) end(complete bool) {
	if b.ended.CompareAndSwap(false, true) {
		req := b.res.Request
		declined := req.Header.Get("Upgrade") != "" && !b.conn.login // some servers take the next request for another protocol
		b.conn.release(complete && !b.res.Close && !req.Close && !declined)
	}
}
