package upstream

import (
	"io"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/time/rate"

	"idemproxy/test/support/testenv"
)

// allowRenewals lets u renew n connections, however much time passes.
func allowRenewals(u *Upstream, n int) *Upstream {
	u.http1.renewals = rate.NewLimiter(0, n*renewalTokens)
	return u
}

// wantDials sends three requests, one after another, and checks how many connections they open.
func wantDials(t *testing.T, s *server, u *Upstream, rt http.RoundTripper, want int32) {
	t.Helper()
	before := s.dials.Load()
	client, closed := WithClientConn(t.Context())
	defer closed()
	for range 3 {
		if _, _, err := roundTrip(rt, request(t, u, "POST", "/", "").WithContext(client)); err != nil {
			t.Fatal(err)
		}
	}
	if got := s.dials.Load() - before; got != want {
		t.Errorf("got %d new connections, want %d", got, want)
	}
}

func TestRenewal(t *testing.T) {
	t.Run("loopback", func(t *testing.T) {
		s := serve(t, nil, always(created))
		u := allowRenewals(connect(t, s.url()), 9)
		wantDials(t, s, u, u.Guarded, 3)
		testenv.Eventually(t, "the replaced connections are closed", func() bool { return s.open.Load() == 1 })
	})
	t.Run("Unix socket", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "s")
		l, err := net.Listen("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		s := serve(t, l, always(created))
		u := allowRenewals(connect(t, "unix://"+path), 9)
		wantDials(t, s, u, u.Guarded, 3)
	})
	t.Run("beyond the rate", func(t *testing.T) {
		s := serve(t, nil, always(created))
		u := allowRenewals(connect(t, s.url()), 1)
		wantDials(t, s, u, u.Guarded, 2)
	})
	t.Run("unguarded", func(t *testing.T) {
		s := serve(t, nil, always(created))
		u := allowRenewals(connect(t, s.url()), 9)
		wantDials(t, s, u, u.Unguarded, 1)
	})
	t.Run("TLS", func(t *testing.T) {
		s, u := serveTLS(t, 0, always(created))
		wantDials(t, s, allowRenewals(u, 9), u.Guarded, 1)
	})
	t.Run("NTLM", func(t *testing.T) {
		s := serve(t, nil, always("HTTP/1.1 401 Unauthorized\r\nWww-Authenticate: NTLM\r\nContent-Length: 0\r\n\r\n"))
		u := allowRenewals(connect(t, s.url()), 9)
		wantDials(t, s, u, u.Guarded, 1)
	})
}

type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestNoRenewalForAnotherHost(t *testing.T) {
	u := allowRenewals(connect(t, "http://127.0.0.1:1"), 9)
	if u.http1.shouldRenew(&conn{local: u.http1.isLocal(remoteConn{}), pool: u.http1}) {
		t.Error("a connection to another host would be renewed")
	}
}

func TestRenewalsFadeOutAsTrafficGrows(t *testing.T) {
	for _, tt := range []struct{ requests, least, most int }{
		{100, 100, 100}, {200, 85, 95}, {500, 50, 60}, {2000, 0, renewalBurst},
	} {
		u := connect(t, "http://127.0.0.1:1")
		synctest.Test(t, func(t *testing.T) {
			u.http1.renewals = newRenewalLimiter()
			renewals := 0
			for range tt.requests {
				if u.http1.shouldRenew(&conn{local: true, pool: u.http1}) {
					renewals++
				}
				time.Sleep(time.Second / time.Duration(tt.requests))
			}
			if renewals < tt.least || renewals > tt.most {
				t.Errorf("%d requests in a second: got %d renewals, want %d to %d", tt.requests, renewals, tt.least, tt.most)
			}
		})
	}
}

func TestNoRenewalWhileServiceIsBusy(t *testing.T) {
	finish := make(chan struct{})
	s := serve(t, nil, func(c net.Conn, _ int, req *http.Request) bool {
		if req.URL.Path == "/slow" {
			<-finish
		}
		io.WriteString(c, created)
		return true
	})
	u := allowRenewals(connect(t, s.url()), 9)
	var running sync.WaitGroup
	defer running.Wait()
	defer close(finish)
	for range maxAwaitedToRenew {
		running.Go(func() { roundTrip(u.Unguarded, request(t, u, "POST", "/slow", "")) })
	}
	testenv.Eventually(t, "the service is busy", func() bool { return s.executed.Load() == maxAwaitedToRenew })
	wantDials(t, s, u, u.Guarded, 1)
}
