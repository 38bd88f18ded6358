package harness

import (
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
)

// SilentServer starts a server that accepts connections but never responds. It returns the server's
// address.
func SilentServer(t *testing.T) string {
	t.Helper()
	l := Listen(t)
	ServeConns(t, l, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	return l.Addr().String()
}

// ServeConns calls the given function in a new goroutine for every connection that l accepts. It
// closes l and the connections when the test ends.
func ServeConns(t *testing.T, l net.Listener, each func(net.Conn)) {
	var mu sync.Mutex
	var conns []net.Conn
	t.Cleanup(func() {
		l.Close()
		mu.Lock()
		defer mu.Unlock()
		for _, c := range conns {
			c.Close()
		}
	})

	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			conns = append(conns, c)
			mu.Unlock()
			go func() {
				defer c.Close()
				each(c)
			}()
		}
	}()
}

// Listen listens on an ephemeral loopback port. For a server that the test stops or restarts, use
// testenv.Listen.
func Listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// LocalAddr returns the loopback address with the given port.
func LocalAddr(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
