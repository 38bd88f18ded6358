package forward

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"

	"idemproxy/internal/proxy/upstream"
)

// The sizes of copy buffers, in bytes.
const (
	smallBuffer = 2 << 10
	largeBuffer = 32 << 10
)

// largeBuffers is the pool for guarded requests, whose buffers count toward the client memory.
type largeBuffers struct{ pool sync.Pool }

// Get implements httputil.BufferPool.
func (b *largeBuffers) Get() []byte { return get[[largeBuffer]byte](&b.pool)[:] }

// Put implements httputil.BufferPool.
func (b *largeBuffers) Put(buf []byte) { b.pool.Put((*[largeBuffer]byte)(buf)) }

func get[T any](pool *sync.Pool) *T {
	if buf, ok := pool.Get().(*T); ok {
		return buf
	}
	return new(T)
}

// unguardedBuffers is the pool for unguarded requests, which are admitted with memory for a small buffer.
// Only a limited number of them get a large one, so when thousands of waiting requests are answered
// together, they are copied more slowly instead of exceeding their share of the memory.
type unguardedBuffers struct {
	small     sync.Pool
	large     largeBuffers
	available atomic.Int64 // large buffers that may still be handed out
}

func (b *unguardedBuffers) get(preferLarge bool) []byte {
	if preferLarge {
		if b.available.Add(-1) >= 0 {
			return b.large.Get()
		}
		b.available.Add(1)
	}
	return get[[smallBuffer]byte](&b.small)[:]
}

// Put implements httputil.BufferPool.
func (b *unguardedBuffers) Put(buf []byte) {
	if len(buf) == smallBuffer {
		b.small.Put((*[smallBuffer]byte)(buf))
		return
	}
	b.large.Put(buf)
	b.available.Add(1)
}

// UnguardedBuffers returns the pool from which ReverseProxy takes the buffer for the unguarded response in w.
func (f *Forwarder) UnguardedBuffers(w http.ResponseWriter) httputil.BufferPool {
	return responseBuffers{&f.unguarded, w}
}

type responseBuffers struct {
	*unguardedBuffers
	response http.ResponseWriter
}

// Get implements httputil.BufferPool. Server-Sent Events get a small buffer, because they are mostly idle.
func (b responseBuffers) Get() []byte {
	return b.get(!strings.HasPrefix(b.response.Header().Get("Content-Type"), "text/event-stream"))
}

// Hijack takes over the connection of w for ReverseProxy, which then holds only a small buffer for each
// direction while the connection is idle.
func (f *Forwarder) Hijack(w http.ResponseWriter) (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, nil, err
	}
	// The server's buffers now belong to us, but the server refers to them until the handler returns.
	// Replace them with tiny ones, because ReverseProxy uses them only for the response header.
	early, _ := buffered.Peek(buffered.Reader.Buffered())
	reader := io.MultiReader(strings.NewReader(string(early)), conn)
	*buffered.Reader, *buffered.Writer = *bufio.NewReaderSize(reader, 16), *bufio.NewWriterSize(conn, 512)
	return upgradedConn{conn, reader, &f.unguarded}, buffered, nil
}

type upgradedConn struct {
	net.Conn
	reader  io.Reader // begins with the bytes that the client sent before the upgrade was accepted
	buffers *unguardedBuffers
}

// WriteTo implements io.WriterTo.
func (c upgradedConn) WriteTo(w io.Writer) (int64, error) { return c.relay(w, c.reader) }

// ReadFrom implements io.ReaderFrom.
func (c upgradedConn) ReadFrom(r io.Reader) (int64, error) { return c.relay(c.Conn, r) }

// CloseWrite half-closes the connection. ReverseProxy detects this method by type assertion.
func (c upgradedConn) CloseWrite() error { return upstream.CloseWrite(c.Conn) }

// relay copies r to w. It uses a large buffer only while more data is likely to be waiting, which is
// after a read that filled its buffer.
func (c upgradedConn) relay(w io.Writer, r io.Reader) (written int64, err error) {
	for n, filled := 0, false; err == nil; written += int64(n) {
		buf := c.buffers.get(filled)
		if n, err = r.Read(buf); n > 0 {
			if _, writeErr := w.Write(buf[:n]); writeErr != nil {
				err = writeErr
			}
		}
		filled = n == len(buf)
		c.buffers.Put(buf)
	}
	if errors.Is(err, io.EOF) {
		return written, nil
	}
	return written, err
}
