//go:build linux

package differential

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestListeners repeats all scenarios with each setting that changes the listener, and over HTTP/2
// with cancellations. The listener does not depend on the server, so it uses only the Go server.
func TestListeners(t *testing.T) {
	program, ca := testenv.RequireBinary(t), harness.NewCA(t)
	certFile, keyFile := ca.Issue("server", "proxy")
	pair, err := tls.LoadX509KeyPair(ca.Issue("client", "client"))
	must(t, err)
	const limited = "IDEMPROXY_SERVER_MAX_CONNECTIONS=16"
	cert, key := "IDEMPROXY_SERVER_TLS_CERT_FILE="+certFile, "IDEMPROXY_SERVER_TLS_KEY_FILE="+keyFile
	for _, l := range []struct {
		name       string
		env        []string
		tls, http2 bool
	}{
		{name: "max_connections", env: []string{limited}},
		{name: "TLS", env: []string{cert, key}, tls: true},
		{name: "h2c", http2: true},
		{name: "HTTP2 with mutual TLS and max_connections", env: []string{cert, key, "IDEMPROXY_SERVER_TLS_CLIENT_CA_FILE=" + ca.File, limited}, tls: true, http2: true},
	} {
		t.Run(l.name, func(t *testing.T) {
			d, balancer := deployment{executionDir: t.TempDir()}, &cancelingTransport{}
			app := httptest.NewServer(balancer.watch(goApp{d.executionDir}.handler()))
			t.Cleanup(app.Close)
			d.serverAddr = app.Listener.Addr().String()
			d.proxyAddr = startProxy(t, program, d.serverAddr, append(l.env, "IDEMPROXY_UPSTREAM_RESPONSE_TIMEOUT=1h")...)
			if l.tls {
				d.proxyAddr = relayOverTLS(t, d.proxyAddr, &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1", Certificates: []tls.Certificate{pair}})
			}
			if l.http2 {
				balancer.Transport = newTransport(t, d.proxyAddr)
				balancer.Protocols = new(http.Protocols)
				balancer.Protocols.SetUnencryptedHTTP2(true)
				d.toProxy = balancer.Transport
				defer balancer.abandon(t, d)()
			}
			testUnrecorded(t, d)
			t.Run("upgrade with a half-close", func(t *testing.T) { scenario{status: 101, executions: 1, run: halfClose}.compare(t, d) })
			if l.http2 {
				d.toProxy = balancer
			}
			testRecorded(t, d)
		})
	}
}

// relayOverTLS returns an address whose connections are relayed to addr over TLS, so that the
// scenarios can use the same URLs with every listener.
func relayOverTLS(t *testing.T, addr string, config *tls.Config) string {
	l := harness.Listen(t)
	harness.ServeConns(t, l, func(plain net.Conn) {
		from, config := bufio.NewReader(plain), config.Clone()
		if method, _ := from.Peek(3); string(method) == http2.ClientPreface[:3] {
			config.NextProtos = []string{http2.NextProtoTLS}
		}
		secure, err := tls.Dial("tcp", addr, config)
		if err != nil {
			return // the scenario fails
		}
		defer secure.Close()
		var upload sync.WaitGroup
		upload.Go(func() {
			io.Copy(secure, from)
			secure.CloseWrite()
		})
		io.Copy(plain, secure)
		plain.(*net.TCPConn).CloseWrite()
		upload.Wait()
	})
	return l.Addr().String()
}

// A cancelingTransport stands in for a load balancer with a short timeout. It cancels each request
// as soon as the server has received it, and then retries it. All clients share its HTTP/2
// connections.
type cancelingTransport struct {
	*http.Transport
	arrived atomic.Pointer[func()] // called for the next request that the server receives
}

// watch wraps the server's handler.
func (b *cancelingTransport) watch(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if arrived := b.arrived.Swap(nil); arrived != nil {
			(*arrived)()
		}
		next.ServeHTTP(w, r)
	})
}

// attempt sends a copy of req.
func (b *cancelingTransport) attempt(ctx context.Context, req *http.Request) (*http.Response, error) {
	req = req.Clone(ctx)
	if req.GetBody != nil {
		req.Body, _ = req.GetBody()
	}
	return b.Transport.RoundTrip(req)
}

// cancelOnArrival sends req and cancels it when it reaches the server, which then calls wait.
func (b *cancelingTransport) cancelOnArrival(req *http.Request, wait func()) {
	ctx, cancel := context.WithCancel(req.Context())
	defer cancel()
	arrived := func() {
		cancel()
		wait()
	}
	b.arrived.Store(&arrived)
	defer b.arrived.Store(nil)
	if res, err := b.attempt(ctx, req); err == nil {
		res.Body.Close()
	}
}

func (b *cancelingTransport) RoundTrip(req *http.Request) (res *http.Response, err error) {
	if req.Method != http.MethodGet { // an unguarded request would be executed twice
		b.cancelOnArrival(req, func() {})
	}
	testenv.Poll(testenv.Timeout, func() bool {
		if res, err = b.attempt(req.Context(), req); err != nil || res.StatusCode != 409 || res.Header.Get("X-Should-Retry") != "true" {
			return true
		}
		res.Body.Close()
		return false
	})
	return res, err
}

// abandon leaves as many executions running as an HTTP/2 connection has handlers. The returned
// function lets them finish, and checks their retries.
func (b *cancelingTransport) abandon(t *testing.T, d deployment) (finish func()) {
	gate, clients := harness.NewGate(t), make([]*client, 250)
	for i := range clients {
		c := d.newClient(t, d.proxyAddr)
		req, err := http.NewRequest(http.MethodPost, origin+"/payments/", strings.NewReader(payment))
		must(t, err)
		req.Header = c.header()
		b.cancelOnArrival(req, gate.Wait)
		gate.AwaitArrival(t)
		clients[i], c.http.Transport = c, b
	}
	if got := get(receipt)(d.newClient(t, d.proxyAddr)); got.status != 200 {
		t.Fatalf("after %d canceled requests, a GET on their connection got %v", len(clients), got)
	}
	return func() {
		gate.Open()
		for _, c := range clients {
			if got := post("/payments/")(c).summary(); got != "201 replay" || c.executions() != "POST /payments/\n" {
				t.Errorf("retry of an abandoned request: got %s and executions %q, want a replay and one execution", got, c.executions())
			}
		}
	}
}

// halfClose upgrades a connection, and sends its message only after the server has finished
// writing.
func halfClose(c *client) response {
	conn, err := net.Dial("tcp", c.addr)
	must(c.t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testenv.Timeout))
	fmt.Fprintf(conn, "GET /socket HTTP/1.1\r\nHost: api.test\r\nConnection: Upgrade\r\nUpgrade: test\r\nX-Run: %s\r\n\r\n", c.id)
	r := bufio.NewReader(conn)
	res, err := http.ReadResponse(r, nil)
	must(c.t, err)
	res.Body = io.NopCloser(r)
	got := c.read(res, nil)
	io.WriteString(conn, "pay\n")
	testenv.Poll(testenv.Timeout, func() bool { return c.executions() != "" })
	return got
}
