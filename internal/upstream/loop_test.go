package upstream

import (
	"net"
	"testing"
)

func TestOwnListenerIsRecognized(t *testing.T) {
	addr := func(text string) *net.TCPAddr {
		a, err := net.ResolveTCPAddr("tcp", text)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	for _, tc := range []struct {
		listener, local, remote string
		want                    bool
	}{
		{"[::]:8080", "10.0.0.5:40000", "10.0.0.5:8080", true},
		{"[::]:8080", "127.0.0.1:40000", "127.0.1.1:8080", true},
		{"10.0.0.5:8080", "10.0.0.5:40000", "10.0.0.5:8080", true},
		{"[::]:8080", "10.0.0.5:40000", "10.0.0.6:8080", false},
		{"[::]:8080", "10.0.0.5:40000", "10.0.0.5:3000", false},
		{"10.0.0.5:8080", "127.0.0.1:40000", "127.0.0.1:8080", false},
	} {
		var u Upstream
		u.AvoidLoop(addr(tc.listener))
		if got := u.isOwnListener(addr(tc.local), addr(tc.remote)); got != tc.want {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}
