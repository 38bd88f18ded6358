package operations

import (
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestSystemdNotifications verifies the sd_notify messages, including those required by
// Type=notify-reload. The tests in test/deploy/systemd run the unit under systemd itself.
func TestSystemdNotifications(t *testing.T) {
	t.Parallel()
	name := "@idemproxy-" + harness.NewKey() // some systemd versions use an abstract socket like this one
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
	fill, err := net.DialUnix("unixgram", nil, name)
	if err != nil {
		t.Fatal(err)
	}
	defer fill.Close()
	for err == nil {
		_ = fill.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
		_, err = fill.Write([]byte("x"))
	}
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Env: []string{"NOTIFY_SOCKET=" + name.Name}})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	up.WantExecutions(t, 1)
	p.Stop()
	if !strings.Contains(p.Log.String(), "failed to notify systemd") {
		t.Error("the failed notification was not logged")
	}
}
