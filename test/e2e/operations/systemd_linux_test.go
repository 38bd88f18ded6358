package operations

import (
	"errors"
	"net"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestSystemdNotifications verifies the sd_notify messages, including those required by
// Type=notify-reload. The tests in test/deploy/systemd run the unit under systemd itself.
func TestSystemdNotifications(t *testing.T) {
	t.Parallel()
	// some systemd versions use an abstract socket like this one
	name := "@idemproxy-" + harness.NewKey()
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	wantNotification := func(want string) {
		t.Helper()
		message := make([]byte, 1000)
		_ = socket.SetReadDeadline(time.Now().Add(time.Minute))
		n, err := socket.Read(message)
		if err != nil || !regexp.MustCompile(`^`+want+`$`).Match(message[:n]) {
			t.Fatalf("got notification %q (error %v), want %s", message[:n], err, want)
		}
	}
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Env: []string{"NOTIFY_SOCKET=" + name}})
	wantNotification(`READY=1\nSTATUS=serving`)
	p.Reload()
	wantNotification(`RELOADING=1\nMONOTONIC_USEC=[1-9]\d+`)
	wantNotification(`READY=1\nSTATUS=serving`)
	p.Stop()
	wantNotification(`STOPPING=1\nSTATUS=.+`)
}

// A full notification socket must not block requests or shutdown.
func TestFullSystemdSocketDoesNotBlock(t *testing.T) {
	t.Parallel()
	name := &net.UnixAddr{Name: "@idemproxy-" + harness.NewKey(), Net: "unixgram"}
	socket, err := net.ListenUnixgram("unixgram", name) // the test never reads from this socket
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	fillQueue(t, name.Name)
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Env: []string{"NOTIFY_SOCKET=" + name.Name}})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	up.WantExecutions(t, 1)
	p.Stop()
	if !strings.Contains(p.Log.String(), "failed to notify systemd") {
		t.Error("the failed notification was not logged")
	}
}

// fillQueue sends datagrams to a Unix socket until the kernel reports that its queue is full. Each
// comes from a new socket, so that EAGAIN can't mean a full send buffer instead.
func fillQueue(t *testing.T, name string) {
	t.Helper()
	for {
		sender, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_DGRAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		err = syscall.Sendto(sender, []byte("x"), 0, &syscall.SockaddrUnix{Name: name})
		_ = syscall.Close(sender)
		if errors.Is(err, syscall.EAGAIN) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
