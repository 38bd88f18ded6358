package forward

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// freeMemory is a Memory that counts the bytes that are still available.
type freeMemory struct{ atomic.Int64 }

func (m *freeMemory) Shrink(n int64) { m.Add(n) }

func (m *freeMemory) TryGrow(n int64) bool { return m.Load() >= n && m.Add(-n) >= 0 }

// newBuffers returns a pool with the memory for one large buffer.
func newBuffers(w http.ResponseWriter) (*UnguardedBuffers, *freeMemory) {
	memory := new(freeMemory)
	memory.Store(largeBuffer)
	return &UnguardedBuffers{memory, w}, memory
}

func TestLargeBuffersNeedMemory(t *testing.T) {
	pool, _ := newBuffers(httptest.NewRecorder())
	first, second := pool.Get(), pool.Get()
	pool.Put(second)
	third := pool.Get()
	pool.Put(first)
	fourth := pool.Get()
	if len(first) != largeBuffer || len(second) != smallBuffer || len(third) != smallBuffer || len(fourth) != largeBuffer {
		t.Errorf("got %d, %d, %d, and %d bytes, want a large buffer only while the other is not in use", len(first), len(second), len(third), len(fourth))
	}
	pool.Put(fourth)
	pool.Response.Header().Set("Content-Type", "text/event-stream")
	if got := len(pool.Get()); got != smallBuffer {
		t.Errorf("Server-Sent Events got %d bytes, want a small buffer", got)
	}
}

func TestIdleUpgradedConnectionHoldsNoLargeBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buffers, memory := newBuffers(nil)
		proxySide, client := net.Pipe()
		source, upstream := io.Pipe()
		defer upstream.Close()
		go io.Copy(upgradedConn{proxySide, proxySide, buffers}, source)

		message := bytes.Repeat([]byte("0123456789"), 10_000)
		go upstream.Write(message)
		got := make([]byte, len(message))
		_, _ = io.ReadFull(client, got[:smallBuffer])
		if synctest.Wait(); memory.Load() != 0 {
			t.Error("a large message is copied without a large buffer")
		}
		_, _ = io.ReadFull(client, got[smallBuffer:])
		if synctest.Wait(); memory.Load() != largeBuffer || !bytes.Equal(got, message) {
			t.Error("want the whole message, and the large buffer to be returned")
		}
	})
}

func TestHijackKeepsEarlyBytes(t *testing.T) {
	got := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var text strings.Builder
		buffers, _ := newBuffers(w)
		if conn, _, err := buffers.Hijack(false); err == nil {
			defer conn.Close()
			_, _ = io.Copy(&text, conn)
		}
		got <- text.String()
	}))
	defer server.Close()
	client, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(client, "GET / HTTP/1.1\r\nHost: example\r\n\r\nthe first frame")
	client.Close()
	if text := <-got; text != "the first frame" {
		t.Errorf("got %q, want the bytes that followed the request", text)
	}
}
