package forward

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
)

// newForwarder returns a Forwarder that has the given number of large buffers for unguarded requests.
func newForwarder(large int64) *Forwarder {
	f := New(nil, false, nil)
	f.unguarded.available.Store(large)
	return f
}

func TestLargeBuffersAreLimited(t *testing.T) {
	f, events := newForwarder(1), httptest.NewRecorder()
	events.Header().Set("Content-Type", "text/event-stream")
	if got := len(f.UnguardedBuffers(events).Get()); got != smallBuffer {
		t.Errorf("Server-Sent Events got %d bytes, want a small buffer", got)
	}
	pool := f.UnguardedBuffers(httptest.NewRecorder())
	first, second := pool.Get(), pool.Get()
	pool.Put(second)
	third := pool.Get()
	pool.Put(first)
	if fourth := pool.Get(); len(first) != largeBuffer || len(second) != smallBuffer || len(third) != smallBuffer || len(fourth) != largeBuffer {
		t.Errorf("got %d, %d, %d, and %d bytes, want a large buffer only while the other is not in use", len(first), len(second), len(third), len(fourth))
	}
}

func TestIdleUpgradedConnectionHoldsNoLargeBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newForwarder(1)
		proxySide, client := net.Pipe()
		source, upstream := io.Pipe()
		defer upstream.Close()
		go io.Copy(upgradedConn{proxySide, proxySide, &f.unguarded}, source)

		message := bytes.Repeat([]byte("0123456789"), 10_000)
		go upstream.Write(message)
		got := make([]byte, len(message))
		_, _ = io.ReadFull(client, got[:smallBuffer])
		if synctest.Wait(); f.unguarded.available.Load() != 0 {
			t.Error("a large message is copied without a large buffer")
		}
		_, _ = io.ReadFull(client, got[smallBuffer:])
		if synctest.Wait(); f.unguarded.available.Load() != 1 || !bytes.Equal(got, message) {
			t.Error("want the whole message, and the large buffer to be returned")
		}
	})
}

func TestHijackKeepsEarlyBytes(t *testing.T) {
	got := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var text strings.Builder
		if conn, _, err := newForwarder(0).Hijack(w); err == nil {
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
