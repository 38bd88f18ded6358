package testenv

import (
	"net"
	"os/exec"
	"sync"
	"testing"
)

// startProcesses keeps starting short-lived processes until the test ends. Between fork and exec,
// each child has a copy of the test's sockets.
func startProcesses(t *testing.T) {
	t.Helper()
	var starters sync.WaitGroup
	t.Cleanup(starters.Wait)
	for range 4 {
		starters.Go(func() {
			for t.Context().Err() == nil {
				if err := exec.Command("/bin/sh", "-c", "").Run(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
}

// A port must be usable as soon as FreePort returns, even while other goroutines start processes.
func TestFreePortWhileProcessesStart(t *testing.T) {
	startProcesses(t)
	for range maxReservations {
		l, err := net.Listen("tcp", FreeAddr())
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
	}
}
