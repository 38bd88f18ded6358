package harness

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// FrameUpstream is an h2c upstream that gives tests control over individual frames.
type FrameUpstream struct {
	executionLog
	URL string

	mu sync.Mutex
	do FrameHandler
}

// A FrameHandler responds to a complete request on a FrameUpstream. It reports whether to keep the
// connection open.
type FrameHandler func(c *FrameConn, stream uint32, x Execution) bool

// FrameConn reads and writes HTTP/2 frames.
type FrameConn struct {
	*http2.Framer
	net.Conn
	hpack *hpack.Encoder
	block bytes.Buffer
}

// NewFrameConn wraps c. It doesn't send or read the connection preface.
func NewFrameConn(c net.Conn) *FrameConn {
	f := &FrameConn{Framer: http2.NewFramer(c, c), Conn: c}
	f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	f.hpack = hpack.NewEncoder(&f.block)
	return f
}

// SendHeaders writes a HEADERS frame with the given fields, which are alternating names and values.
// If end is true, the frame ends the stream.
func (f *FrameConn) SendHeaders(stream uint32, end bool, fields ...string) error {
	f.block.Reset()
	for i := 0; i < len(fields); i += 2 {
		_ = f.hpack.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]})
	}
	return f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: f.block.Bytes(), EndStream: end, EndHeaders: true})
}

// FrameCreated is the FrameHandler equivalent of [Created].
func FrameCreated(c *FrameConn, stream uint32, x Execution) bool {
	return c.SendHeaders(stream, false, ":status", "201") == nil &&
		c.WriteData(stream, true, fmt.Appendf(nil, `{"execution":%d}`, x.Seq)) == nil
}

// NewFrameUpstream starts a FrameUpstream that runs until the test ends.
func NewFrameUpstream(t *testing.T, do FrameHandler) *FrameUpstream {
	t.Helper()
	l := Listen(t)
	u := &FrameUpstream{URL: "h2c://" + l.Addr().String(), do: do}
	ServeConns(t, l, u.serve)
	return u
}

// SetHandler sets the handler for subsequent requests.
func (u *FrameUpstream) SetHandler(do FrameHandler) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.do = do
}

func (u *FrameUpstream) serve(conn net.Conn) {
	preface := make([]byte, len(http2.ClientPreface))
	if _, err := io.ReadFull(conn, preface); err != nil {
		return
	}
	c := NewFrameConn(conn)
	if c.WriteSettings() != nil {
		return
	}

	streams := map[uint32]*Execution{}
	nth := 0
	for {
		frame, err := c.ReadFrame()
		if err != nil {
			return
		}
		ended := false
		id := frame.Header().StreamID
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				_ = c.WriteSettingsAck()
			}
		case *http2.PingFrame:
			if !f.IsAck() {
				_ = c.WritePing(true, f.Data)
			}
		case *http2.MetaHeadersFrame:
			if slices.Contains(f.Fields, hpack.HeaderField{Name: "user-agent", Value: ProbeAgent}) {
				_ = c.SendHeaders(id, true, ":status", "204")
				continue
			}
			nth++
			streams[id], ended = &Execution{ConnSeq: nth, Key: frameKey(f)}, f.StreamEnded()
		case *http2.DataFrame:
			if x := streams[id]; x != nil {
				x.Body += string(f.Data())
				ended = f.StreamEnded()
			}
		}

		if x := streams[id]; ended && x != nil {
			delete(streams, id)
			done := u.add(*x)
			u.mu.Lock()
			do := u.do
			u.mu.Unlock()
			if !do(c, id, done) {
				return
			}
		}
	}
}

func frameKey(f *http2.MetaHeadersFrame) (key string) {
	for _, h := range f.RegularFields() {
		if h.Name == "idempotency-key" || h.Name == "x-idempotency-key" {
			key += h.Value
		}
	}
	return key
}

// ResetStream returns a handler that sends RST_STREAM and keeps the connection open.
func ResetStream(code http2.ErrCode) FrameHandler {
	return func(c *FrameConn, stream uint32, _ Execution) bool { return c.WriteRSTStream(stream, code) == nil }
}

// GoAway returns a handler that sends GOAWAY and closes the connection. The frame's last stream ID
// is the current stream ID minus offset, so a nonzero offset marks the current stream as
// unprocessed.
func GoAway(offset uint32, code http2.ErrCode) FrameHandler {
	return func(c *FrameConn, stream uint32, _ Execution) bool {
		// send a secret as debug data to verify that the proxy doesn't log it
		_ = c.WriteGoAway(stream-offset, code, []byte(APIKey))
		return false
	}
}

// FrameClient is an h2c client that gives tests control over individual frames.
type FrameClient struct {
	*FrameConn
	authority string
}

// NewFrameClient connects to p and sends the connection preface.
func NewFrameClient(t *testing.T, p *Proxy) *FrameClient {
	t.Helper()
	conn := p.Dial(t)
	conn.Send(t, http2.ClientPreface)
	c := &FrameClient{NewFrameConn(conn), p.Addr}
	if err := c.WriteSettings(); err != nil {
		t.Fatal(err)
	}
	return c
}

// Post sends a POST request on the given stream. If end is false, the stream stays open for more
// data.
func (c *FrameClient) Post(t *testing.T, stream uint32, target, key, body string, end bool) {
	t.Helper()
	err := errors.Join(
		c.SendHeaders(stream, false, ":method", "POST", ":scheme", "http", ":authority", c.authority, ":path", target, "idempotency-key", key),
		c.WriteData(stream, end, []byte(body)))
	if err != nil {
		t.Fatal(err)
	}
}

// Abandon sends r on the given stream, and resets the stream once the request has arrived at g. It
// returns when the proxy has seen the reset.
func (c *FrameClient) Abandon(t *testing.T, stream uint32, r Request, g *Gate) {
	t.Helper()
	c.Post(t, stream, cmp.Or(r.Target, "/pay"), r.Key, r.Body, true)
	g.AwaitArrival(t)
	if err := c.WriteRSTStream(stream, http2.ErrCodeCancel); err != nil {
		t.Fatal(err)
	}
	c.Ping(t)
}

// Ping sends a PING and discards all frames up to its acknowledgment.
func (c *FrameClient) Ping(t *testing.T) {
	t.Helper()
	err := errors.Join(c.SetDeadline(time.Now().Add(Timeout)), c.WritePing(false, [8]byte{}))
	for err == nil {
		var f http2.Frame
		if f, err = c.ReadFrame(); err == nil && f.Header().Type == http2.FramePing {
			return
		}
	}
	t.Fatalf("waiting for the response to a PING: %v", err)
}
