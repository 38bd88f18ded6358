package protocol

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// An agingUpstream speaks HTTP/1.1 and h2c, and reports in a header which connection carried each
// request. Requests with the query "slow" wait at the gate.
type agingUpstream struct {
	addr   string
	gate   *harness.Gate
	closed sync.Map // remote addresses of closed connections
}

func startAgingUpstream(t *testing.T) *agingUpstream {
	t.Helper()
	u := new(agingUpstream)
	type requestsKey struct{}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == "slow" {
			u.gate.Wait()
		}
		w.Header().Set("Conn", r.RemoteAddr)
		w.Header().Set("Nth", fmt.Sprint(r.Context().Value(requestsKey{}).(*atomic.Int64).Add(1)))
		w.WriteHeader(http.StatusCreated)
	}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, requestsKey{}, new(atomic.Int64))
	}
	s.Config.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			u.closed.Store(c.RemoteAddr().String(), true)
		}
	}
	s.Start()
	t.Cleanup(s.Close)
	u.addr, u.gate = s.Listener.Addr().String(), harness.NewGate(t)
	return u
}

// awaitReplacement sends requests until one connection has been reused and then replaced.
func awaitReplacement(t *testing.T, p *harness.Proxy, target string) (old string) {
	t.Helper()
	harness.Eventually(t, "a busy connection is replaced", func() bool {
		// Send a burst, because a connection can expire within ten pauses between polls.
		for range 20 {
			res := p.Send(t, harness.Request{Target: target, Key: harness.NewKey()}).WantFresh(t, 201)
			// the tenth request on this connection, so the pool is reusing it
			if old == "" && len(res.Get("Nth")) > 1 {
				old = res.Get("Conn")
			}
			if old != "" && res.Get("Conn") != old {
				return true
			}
		}
		return false
	})
	return old
}

// A connection that never becomes idle is still replaced and closed, without cutting a request that
// outlives it.
func TestMaxConnectionAge(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"http", "h2c"} {
		for _, target := range []string{"/pay", "/free"} {
			t.Run(scheme+target, func(t *testing.T) {
				t.Parallel()
				up := startAgingUpstream(t)
				p := harness.Start(t, harness.Config{
					Store: harness.MemoryStore(), UpstreamURL: scheme + "://" + up.addr, Upstream: "max_connection_age: 1s", Routes: harness.PaymentsRoute,
				})
				if scheme == "http" {
					testenv.KeepBusy(t, p.Addr)
				}
				slow := p.SendAsync(harness.Request{Target: target + "?slow", Key: harness.NewKey()})
				up.gate.AwaitArrival(t)
				old := awaitReplacement(t, p, target)
				awaitReplacement(t, p, target)
				up.gate.Open()
				slow.Wait(t).WantFresh(t, 201)
				harness.Eventually(t, "the old connection is closed", func() bool {
					_, closed := up.closed.Load(old)
					return closed
				})
			})
		}
	}
}

func TestMaxConnectionAgeSparesNTLM(t *testing.T) {
	t.Parallel()
	up := startAgingUpstream(t)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: "http://" + up.addr, Upstream: "max_connection_age: 1s", Routes: harness.PaymentsRoute,
	})
	client := p.Dial(t)
	send := func(header ...string) string {
		req := harness.Request{Target: "/free", Header: header}
		client.Send(t, string(req.Bytes()))
		res, err := client.Reader.ReadResponse(req)
		if err != nil {
			t.Fatal(err)
		}
		return res.Get("Conn")
	}
	session := send("Authorization: NTLM TlRMTVNTUAAB")
	awaitReplacement(t, p, "/free")
	awaitReplacement(t, p, "/free")
	if got := send(); got != session {
		t.Errorf("the session moved from connection %s to %s", session, got)
	}
}
