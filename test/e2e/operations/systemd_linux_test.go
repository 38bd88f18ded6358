package operations

import (
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestSystemdIsTold: what systemd hears by sd_notify, in the way that Type=notify-reload asks for, too.
// test/deploy/systemd runs the unit in a real systemd.
func TestSystemdIsTold(t *testing.T) {
	t.Parallel()
	name := "@idemproxy-" + harness.NewKey() // abstract, as some versions of systemd have it
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	hears := func(want string) {
		t.Helper()
		message := make([]byte, 1000)
		_ = socket.SetReadDeadline(time.Now().Add(time.Minute))
		n, err := socket.Read(message)
		if err != nil || !regexp.MustCompile(`^`+want+`$`).Match(message[:n]) {
			t.Fatalf("systemd hears %q (%v), want %s", message[:n], err, want)
		}
	}
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Env: []string{"NOTIFY_SOCKET=" + name}})
	hears(`READY=1\nSTATUS=serving`)
	p.Reload()
	hears(`RELOADING=1\nMONOTONIC_USEC=[1-9]\d+`)
	hears(`READY=1\nSTATUS=serving`)
	p.Stop()
	hears(`STOPPING=1\nSTATUS=.+`)
}

// TestSystemdHangs: what can't be told keeps no request, no reload and no stop.
func TestSystemdHangs(t *testing.T) {
	t.Parallel()
	name := &net.UnixAddr{Name: "@idemproxy-" + harness.NewKey(), Net: "unixgram"}
	socket, err := net.ListenUnixgram("unixgram", name) // nobody reads from it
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
	if !strings.Contains(p.Log.String(), "systemd can't be told") {
		t.Error("the log does not say that systemd was not told")
	}
}
