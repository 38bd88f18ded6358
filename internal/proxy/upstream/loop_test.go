package upstream

import (
	"fmt"
	"net"
	"testing"
)

// TestLeadsTo: a service on another address of this machine may have the port of the proxy.
func TestLeadsTo(t *testing.T) {
	service, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Skip(err) // only Linux has more than one loopback address
	}
	defer service.Close()
	port := service.Addr().(*net.TCPAddr).Port
	own, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		t.Skip(err) // the port is another's
	}
	defer own.Close()
	for host, want := range map[string]bool{"127.0.0.1": true, "localhost": true, "127.0.0.2": false} {
		if got := connect(t, fmt.Sprintf("http://%s:%d", host, port)).PointsTo(own.(*net.TCPListener)); got != want {
			t.Errorf("%s: %v, want %v", host, got, want)
		}
	}
}
