package listener

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestRequestIsExpectedUnlessConnectionIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		must(err)
		defer l.Close()
		peer, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
		must(err)
		defer peer.Close()
		tcp, err := l.AcceptTCP()
		must(err)
		defer tcp.Close()

		c := &trackedConn{conn: &clientConn{Conn: tcp, tcp: tcp, lastInput: time.Now()}}
		want := func(when string, expected bool) {
			t.Helper()
			if got := c.expectsRequest(); got != expected {
				t.Errorf("%s: got %t, want %t", when, got, expected)
			}
		}
		want("just accepted", true)
		time.Sleep(maxHandOver)
		want("silent", false)

		_, err = peer.Write([]byte("PO"))
		must(err)
		_, err = tcp.Read(make([]byte, 1)) // waits until both bytes have arrived
		must(err)
		want("with a byte in the socket", true)
		_, err = c.client().Read(make([]byte, 1))
		must(err)
		want("just read", true)
		time.Sleep(maxHandOver)
		want("silent again", false)
	})
}
