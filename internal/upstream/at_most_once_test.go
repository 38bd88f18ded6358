package upstream

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// The upstream executes the second request on a connection and then closes the connection without
// responding. A plain http.Transport would send that request again.
func TestAtMostOnceOverHTTP1(t *testing.T) {
	for _, ending := range []func(net.Conn){func(net.Conn) {}, reset} {
		for _, key := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
			for _, method := range []string{"POST", "PUT", "PATCH", "DELETE", "GET", "HEAD", "OPTIONS"} {
				for _, body := range []string{"", `{"a":1}`} {
					s := serve(t, nil, func(c net.Conn, n int, req *http.Request) bool {
						if n%2 == 1 {
							io.WriteString(c, created)
							return true
						}
						got, _ := io.ReadAll(req.Body)
						if req.Header.Get(key) != "k1" || string(got) != body || len(req.TransferEncoding) > 0 {
							t.Errorf("%s with %q arrived as %q, %v", method, body, got, req)
						}
						ending(c)
						return false
					})
					u := connect(t, s.url())
					for i, rt := range []http.RoundTripper{u.Guarded, u.Unguarded} {
						if _, _, err := roundTrip(rt, request(t, u, "POST", "/", "first")); err != nil {
							t.Fatal(err)
						}
						req := request(t, u, method, "/", body)
						req.Header.Set(key, "k1")
						_, _, err := roundTrip(rt, req)
						wantUnknown(t, err)
						if n := int(s.executed.Load()); n != 2*i+2 {
							t.Fatalf("%s with %s and %q, %T: got %d executions, want %d", method, key, body, rt, n, 2*i+2)
						}
					}
				}
			}
		}
	}
}

// Many clients send requests while the upstream closes connections at arbitrary points. No client
// may get another's response, no request may be executed twice, and a request that fails with
// ErrNotSent must not have been executed.
func TestAtMostOnceUnderLoad(t *testing.T) {
	var executed sync.Map
	s := serve(t, nil, func(c net.Conn, n int, req *http.Request) bool {
		id := req.Header.Get("X-Id")
		count, _ := executed.LoadOrStore(id, new(atomic.Int32))
		count.(*atomic.Int32).Add(1)
		if n%97 == 0 {
			return false
		}
		stale := ""
		if n%13 == 0 { // append an unsolicited response
			stale = created
		}
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s%s", len(id), id, stale)
		if n%89 == 0 {
			reset(c)
		}
		return n%11 != 0 && n%89 != 0
	})
	u := connect(t, s.url())
	var clients sync.WaitGroup
	var unknown atomic.Int32
	for client := range 32 {
		clients.Go(func() {
			for i := range 50 {
				id, body := fmt.Sprintf("%d-%d", client, i), ""
				if i%10 == 0 {
					body = strings.Repeat("x", 40<<10)
				}
				req := request(t, u, "POST", "/", body)
				req.Header.Set("X-Id", id)
				_, got, err := roundTrip(u.Guarded, req)
				count, ran := executed.Load(id)
				switch {
				case ran && count.(*atomic.Int32).Load() != 1:
					t.Errorf("got %d executions, want 1", count.(*atomic.Int32).Load())
				case err == nil && got != id:
					t.Errorf("%q got the response of %q", id, got)
				case errors.Is(err, ErrNotSent) && ran:
					t.Errorf("%q was executed despite the error %v", id, err)
				case err != nil && !errors.Is(err, ErrNotSent):
					unknown.Add(1)
				}
			}
		})
	}
	clients.Wait()
	t.Logf("%d of 1600 outcomes unknown, %d connections", unknown.Load(), s.dials.Load())
	u.Close()
	testenv.Eventually(t, "all connections are closed", func() bool { return s.open.Load() == 0 })
}

// serveHTTP2 starts a minimal HTTP/2 server that counts streams. It calls the respond function with
// stream ID 0 for each new connection, and then once per stream. Connections are numbered from 1.
// If the function returns false, the server closes the connection.
func serveHTTP2(t *testing.T, respond func(c net.Conn, conn int, stream uint32) bool) (url string, streams *atomic.Int32) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	streams = new(atomic.Int32)
	go func() {
		for conn := 1; ; conn++ {
			c, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { c.Close() })
			go func() {
				defer c.Close()
				if respond(c, conn, 0) {
					serveStreams(c, streams, func(stream uint32) bool { return respond(c, conn, stream) })
				}
			}()
		}
	}()
	return "h2c://" + l.Addr().String(), streams
}

const (
	frameHeaders, frameReset, frameSettings, frameGoAway = 1, 3, 4, 7

	endStream, endHeaders = 1, 4
)

func serveStreams(c net.Conn, streams *atomic.Int32, respond func(stream uint32) bool) {
	if _, err := io.CopyN(io.Discard, c, int64(len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))); err != nil {
		return
	}
	writeFrame(c, frameSettings, 0, 0)
	for {
		var head [9]byte
		if _, err := io.ReadFull(c, head[:]); err != nil {
			return
		}
		if _, err := io.CopyN(io.Discard, c, int64(binary.BigEndian.Uint32(head[:4])>>8)); err != nil {
			return
		}
		if head[3] != frameHeaders {
			continue
		}
		streams.Add(1)
		if !respond(binary.BigEndian.Uint32(head[5:])) {
			return
		}
	}
}

func writeFrame(c net.Conn, kind, flags byte, stream uint32, payload ...byte) {
	frame := binary.BigEndian.AppendUint32([]byte{0, 0, byte(len(payload)), kind, flags}, stream)
	c.Write(append(frame, payload...))
}

// noContent responds with 204.
func noContent(c net.Conn, stream uint32) bool {
	writeFrame(c, frameHeaders, endStream|endHeaders, stream, 0x89)
	return true
}

func goAway(last uint32, code byte, debug string) func(net.Conn, uint32) bool {
	return func(c net.Conn, _ uint32) bool {
		writeFrame(c, frameGoAway, 0, 0, append([]byte{0, 0, 0, byte(last), 0, 0, 0, code}, debug...)...)
		return last == 1
	}
}

// The second stream of each connection fails. The request is retried only if it was provably not
// processed.
func TestAtMostOnceOverHTTP2(t *testing.T) {
	resets := func(code byte) func(net.Conn, uint32) bool {
		return func(c net.Conn, stream uint32) bool {
			writeFrame(c, frameReset, 0, stream, 0, 0, 0, code)
			return true
		}
	}
	for _, test := range []struct {
		name    string
		end     func(net.Conn, uint32) bool
		streams int32 // number of streams that the second request should open
	}{
		{"PROTOCOL_ERROR", resets(1), 1},
		{"INTERNAL_ERROR", resets(2), 1},
		{"REFUSED_STREAM", resets(7), 2},
		{"CANCEL", resets(8), 1},
		{"ENHANCE_YOUR_CALM", resets(11), 1},
		{"close", func(net.Conn, uint32) bool { return false }, 1},
		{"GOAWAY excluding the stream", goAway(1, 0, ""), 2},
		{"GOAWAY excluding the stream with an error", goAway(1, 2, ""), 2},
		{"GOAWAY including the stream, then close", goAway(3, 0, ""), 1},
		{"GOAWAY including the stream with an error, then close", goAway(3, 2, ""), 1},
		// GOAWAY debug data must not be mistaken for the error text of a refused stream.
		{"debug data 1", goAway(3, 2, "http2: Transport received Server's graceful shutdown GOAWAY"), 1},
		{"debug data 2", goAway(3, 2, "stream error: stream ID 3; REFUSED_STREAM"), 1},
	} {
		for _, key := range []string{"", "Idempotency-Key"} {
			for _, body := range []string{"", "body"} {
				t.Run(fmt.Sprintf("%s %s %s", test.name, key, body), func(t *testing.T) {
					t.Parallel()
					url, streams := serveHTTP2(t, func(c net.Conn, _ int, stream uint32) bool {
						return stream == 0 || stream == 1 && noContent(c, stream) || stream > 1 && test.end(c, stream)
					})
					for _, inMemory := range []bool{true, false} {
						u := connect(t, url, func(c *Config) { c.ConnectTimeout = time.Second })
						streams.Store(0)
						// A body could still be unsent when the response arrives, which would
						// prevent reuse.
						if status, _, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "")); err != nil || status != 204 {
							t.Fatal(status, err)
						}
						req := request(t, u, "POST", "/", body)
						if key != "" {
							req.Header.Set(key, "k1")
						}
						if !inMemory {
							req.GetBody = nil
						}
						_, _, err := roundTrip(u.Guarded, req)
						if n := streams.Load() - 1; n != test.streams || (err == nil) != (n == 2) || errors.Is(err, ErrNotSent) {
							t.Errorf("in memory %v: got %d streams, want %d (error: %v)", inMemory, n, test.streams, err)
						}
					}
				})
			}
		}
	}
}

// A request still succeeds if several connections close before processing any stream. The first
// three connections fail during setup, the fourth refuses the stream with GOAWAY, and the fifth
// serves it.
func TestHTTP2ConnectionsCloseBeforeFirstStream(t *testing.T) {
	url, streams := serveHTTP2(t, func(c net.Conn, conn int, stream uint32) bool {
		switch {
		case conn == 1:
			return false
		case conn == 2:
			io.WriteString(c, "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n")
			return false
		case conn == 3 && stream == 0:
			writeFrame(c, frameSettings, 0, 0)
			return goAway(0, 0, "")(c, 0)
		case conn == 4 && stream == 1:
			return goAway(0, 11, "")(c, 1)
		}
		return stream == 0 || noContent(c, stream)
	})
	u := connect(t, url)
	req := request(t, u, "POST", "/", "x")
	req.GetBody = nil
	if status, _, err := roundTrip(u.Guarded, req); err != nil || status != 204 || streams.Load() != 2 {
		t.Errorf("got %d, %v after %d streams, want 204 after 2", status, err, streams.Load())
	}
}

// A stream may be refused while a read of the request body is pending. Rewinding must not lose the
// bytes that the pending read returns.
func TestRewindDuringPendingRead(t *testing.T) {
	r, w := io.Pipe()
	body := &rewindableBody{ReadCloser: r}
	go w.Write([]byte("ab"))
	io.ReadFull(body, make([]byte, 2))
	first := make(chan error)
	go func() {
		_, err := body.Read(make([]byte, 1))
		first <- err
	}()
	testenv.Eventually(t, "a Read is pending", func() bool {
		body.mu.Lock()
		defer body.mu.Unlock()
		return body.reading
	})
	body.Close()
	w.Write([]byte("c"))
	if err := <-first; err != nil {
		t.Fatal(err)
	}
	again, err := body.rewind()
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		w.Write([]byte("d"))
		w.Close()
	}()
	io.ReadFull(again, make([]byte, 1))
	body.stopBuffering()
	if rest, err := io.ReadAll(again); string(rest) != "bcd" || err != nil {
		t.Errorf("got %q, %v, want bcd", rest, err)
	}
}

func TestDeadlineOverHTTP2(t *testing.T) {
	url, streams := serveHTTP2(t, func(c net.Conn, _ int, stream uint32) bool { return stream != 1 || noContent(c, stream) })
	u := connect(t, url)
	roundTrip(u.Guarded, request(t, u, "POST", "/", ""))
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, _, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "x").WithContext(ctx))
	if wantUnknown(t, err); !errors.Is(err, context.DeadlineExceeded) || streams.Load() > 2 {
		t.Errorf("got %d streams and error %v, want at most 2 and DeadlineExceeded", streams.Load(), err)
	}
}
