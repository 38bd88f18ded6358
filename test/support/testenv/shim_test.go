package testenv

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"
)

// No connection may survive an outage, including one that the shim is accepting when the outage
// begins.
func TestShimCutsConnectionsThatAreBeingAccepted(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(server.Close)
	shim := NewShim(server.Listener.Addr().String())
	t.Cleanup(shim.Close)
	for round := range 500 {
		must(t, shim.Listen())
		conn, err := net.Dial("tcp", shim.Addr())
		must(t, err)
		shim.Refuse()
		shim.Cut()
		must(t, conn.SetDeadline(time.Now().Add(Timeout)))
		_, _ = conn.Write([]byte("GET / HTTP/1.0\r\n\r\n"))
		_, err = conn.Read(make([]byte, 1))
		conn.Close()
		if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("round %d: the connection is open after Refuse and Cut", round)
		}
	}
}

func TestShimRefusesWhileProcessesStart(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux can shut down a listening socket")
	}
	startProcesses(t)
	shim := NewShim(FreeAddr())
	t.Cleanup(shim.Close)
	for round := range 500 {
		must(t, shim.Listen())
		shim.Refuse()
		if err := Dial(shim.Addr()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("round %d: Dial returned %v after Refuse, want %v", round, err, syscall.ECONNREFUSED)
		}
	}
}
