package upstream

import (
	"cmp"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
)

var (
	errInvalid = errors.New("the request can't be written as HTTP/1.1")
	errLength  = errors.New("the request's body is not as long as its Content-Length")
)

// validate refuses what would end a line or a field too early, and trailers that would change
// where the request ends.
func validate(req *http.Request) error {
	space := func(r rune) bool { return r <= ' ' || r == 0x7F }
	if !httpguts.ValidHeaderFieldName(method(req)) || !httpguts.ValidHostHeader(host(req)) ||
		strings.ContainsFunc(req.URL.Opaque, space) || strings.ContainsFunc(req.URL.RawQuery, space) {
		return errInvalid
	}
	for _, fields := range [...]http.Header{req.Header, req.Trailer} {
		for name, values := range fields {
			if !httpguts.ValidHeaderFieldName(name) || slices.ContainsFunc(values, invalidValue) {
				return errInvalid
			}
		}
	}
	for name := range req.Trailer {
		if isFraming(name) {
			return errInvalid
		}
	}
	return nil
}

func invalidValue(v string) bool { return !httpguts.ValidHeaderFieldValue(v) }

func method(req *http.Request) string { return cmp.Or(req.Method, http.MethodGet) }
func host(req *http.Request) string   { return cmp.Or(req.Host, req.URL.Host) }

// isChunked reports whether a request is sent in chunks: its length is unknown, or trailers follow.
func isChunked(req *http.Request) bool {
	return len(req.Trailer) > 0 || !noBody(req) && req.ContentLength <= 0
}

// isFraming reports whether a field is written from what is really sent, not from the header.
func isFraming(name string) bool {
	switch http.CanonicalHeaderKey(name) {
	case "Host", "Content-Length", "Transfer-Encoding", "Trailer":
		return true
	}
	return false
}

// continueTimeout is how long a body waits for an upstream that doesn't know "Expect: 100-continue".
const continueTimeout = time.Second

var errNotWanted = errors.New("the upstream did not want the request's body")

// startWrite writes a small request that is in memory. It leaves others to a goroutine: the upstream may
// respond before it has read everything, or instead.
func (c *conn) startWrite(req *http.Request) {
	c.writing, c.proceed = nil, nil
	if noBody(req) || req.GetBody != nil && 0 < req.ContentLength && req.ContentLength <= writeBufferSize {
		c.writeErr = c.write(req)
		return
	}
	if req.Header.Get("Expect") != "" {
		c.proceed = make(chan bool, 1)
	}
	writing := make(chan error, 1)
	c.writing = writing
	go func() { writing <- c.write(req) }()
}

// write writes a request and closes its body.
func (c *conn) write(req *http.Request) error {
	defer closeBody(req)
	_, err := c.writer.Write(appendHeader(c.writer.AvailableBuffer(), req))
	if err == nil && !noBody(req) && req.GetBody == nil { // the client may wait for a response before it sends more
		err = c.writer.Flush()
	}
	if err == nil && c.proceed != nil {
		err = c.awaitContinue()
	}
	if err == nil {
		err = c.writeBody(req)
	}
	if err == nil {
		err = c.writer.Flush()
	}
	// An upstream that doesn't take the rest of a request may have said why.
	refused := c.writeFailed.Load() && c.written.Load() > 0 || errors.Is(err, errNotWanted)
	if err != nil && !refused {
		_ = c.Close()
	}
	return err
}

// awaitContinue waits until the upstream wants the body.
func (c *conn) awaitContinue() error {
	select {
	case wanted := <-c.proceed:
		if !wanted {
			return errNotWanted
		}
	case <-time.After(continueTimeout):
	}
	return nil
}

// appendHeader appends the request line and the header.
//
// Disabling keep_alive does not add "Connection: close": servers such as Jetty would stop chunking, and a
// truncated response would look complete.
func appendHeader(b []byte, req *http.Request) []byte {
	b = append(b, method(req)...)
	b = append(b, ' ')
	b = append(b, req.URL.RequestURI()...)
	b = append(b, " HTTP/1.1\r\n"...)
	b = appendField(b, "Host", host(req))
	switch {
	case isChunked(req):
		b = appendField(b, "Transfer-Encoding", "chunked")
		if len(req.Trailer) > 0 {
			b = appendField(b, "Trailer", strings.Join(slices.Sorted(maps.Keys(req.Trailer)), ","))
		}
	case !noBody(req):
		b = appendField(b, "Content-Length", strconv.FormatInt(req.ContentLength, 10))
	case !safe(req.Method):
		b = appendField(b, "Content-Length", "0")
	}
	if req.Close {
		b = appendField(b, "Connection", "close")
	}
	return appendFields(b, req.Header)
}

// appendFields appends a header or trailers, sorted by name, and the empty line after them.
func appendFields(b []byte, fields http.Header) []byte {
	names := make([]string, 0, 32) // on the stack
	for name := range fields {
		if !isFraming(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		for _, value := range fields[name] {
			if name == "User-Agent" && value == "" {
				continue // httputil.ReverseProxy sets it so that none is sent
			}
			b = appendField(b, name, value)
		}
	}
	return append(b, "\r\n"...)
}

func appendField(b []byte, name, value string) []byte {
	b = append(b, name...)
	b = append(b, ": "...)
	b = append(b, value...)
	return append(b, "\r\n"...)
}

// writeBody writes the body, and what follows it.
func (c *conn) writeBody(req *http.Request) error {
	switch {
	case isChunked(req):
		return c.writeChunks(req)
	case noBody(req):
		return nil
	}
	n, err := io.CopyN(c.through(c.writer, req), req.Body, req.ContentLength+1) // one more shows a body that is too long
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return err
	case n != req.ContentLength:
		return errLength
	}
	return nil
}

func (c *conn) writeChunks(req *http.Request) error {
	chunks := httputil.NewChunkedWriter(c.writer)
	if !noBody(req) {
		if _, err := io.Copy(c.through(chunks, req), req.Body); err != nil {
			return err
		}
	}
	if err := chunks.Close(); err != nil {
		return err
	}
	_, err := c.writer.Write(appendFields(nil, req.Trailer))
	return err
}

// through returns a writer that sends each part of a client's upload at once: the service may have to see
// it before there is a next one.
func (c *conn) through(w io.Writer, req *http.Request) io.Writer {
	if req.GetBody != nil { // it is all there
		return w
	}
	return writerFunc(func(p []byte) (int, error) {
		n, err := w.Write(p)
		if err == nil {
			err = c.writer.Flush()
		}
		return n, err
	})
}

type writerFunc func([]byte) (int, error)

// Write implements io.Writer.
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
