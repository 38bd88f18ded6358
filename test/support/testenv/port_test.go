package testenv

import (
	"net"
	"os/exec"
	"sync"
	"testing"
)

// startProcesses starts short processes until the test ends. Each holds the test's sockets until it calls exec.
func startProcesses(t *testing.T) {
	t.Helper()
	var starters sync.WaitGroup
	t.Cleanup(starters.Wait)
	for range 4 {
		starters.Go(func() {
			for t.Context().Err() == nil {
				if err := exec.Command("true").Run(); err != nil {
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
