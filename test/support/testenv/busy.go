package testenv

import (
	"io"
	"net"
	"testing"
)

// KeepBusy starts unguarded uploads to /upload through the proxy at addr, which stall until stop is
// called or server.body_timeout ends them. The proxy then takes its local upstream for busy, and
// sends guarded requests on reused connections too. The upstream must wait for the uploads' bodies.
func KeepBusy(t testing.TB, addr string) (stop func()) {
	t.Helper()
	const uploads = 10
	var conns []net.Conn
	stop = func() {
		for _, c := range conns {
			_ = c.Close()
		}
	}
	t.Cleanup(stop)

	for range uploads {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
		_, err = io.WriteString(c, "POST /upload HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")
		if err != nil {
			t.Fatal(err)
		}
	}
	return stop
}
