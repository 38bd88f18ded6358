package control

import (
	"net"
	"os"
	"runtime"
	"syscall"
	"testing"

	"go.uber.org/zap"
)

// The local socket rejects connections from other users and allows draining but not reloading.
func TestLocalCommands(t *testing.T) {
	requests, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer requests.Close()
	program := &fakeProgram{}
	s, err := Start(Options{Requests: requests.Addr(), Program: program, Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	post := func(path string) (status int) {
		client, err := LocalClient(requests.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.CloseIdleConnections()
		res, err := client.Post("http://localhost"+path, "", nil)
		if err != nil {
			return 0
		}
		res.Body.Close()
		return res.StatusCode
	}
	if status := post("/reload"); status != 404 {
		t.Errorf("reload: got status %d, want 404", status)
	}
	if os.Geteuid() == 0 {
		asNobody(t, func() {
			c, err := net.Dial("unix", localName(requests.Addr().String()))
			if err != nil {
				t.Error(err)
				return
			}
			defer c.Close()
			if n, err := c.Read(make([]byte, 1)); err == nil {
				t.Errorf("another user was served: %d bytes", n)
			}
		})
	} else if os.Getenv("CI") == "true" {
		t.Error("NOT TESTED: connections from other users (requires root)")
	}
	if status := post("/drain"); status != 200 || !program.draining {
		t.Errorf("drain: got status %d and draining = %v, want 200 and true", status, program.draining)
	}
}

// asNobody runs f on an OS thread whose effective user is "nobody".
func asNobody(t *testing.T, f func()) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	become := func(user uintptr) {
		if _, _, errno := syscall.RawSyscall(syscall.SYS_SETRESUID, ^uintptr(0), user, ^uintptr(0)); errno != 0 {
			t.Error(errno)
		}
	}
	become(65534)
	defer become(0)
	f()
}
