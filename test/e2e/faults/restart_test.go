package faults

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests restarts of a proxy that has no peer.

// newActivatedProxy returns a proxy that inherits a socket, which listens on its address.
func newActivatedProxy(t *testing.T) *harness.Proxy {
	t.Helper()
	p := harness.NewProxy(t)
	socket, err := testenv.Socket(p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	p.Socket = socket
	return p
}

func startActivated(t *testing.T, up *harness.Upstream) *harness.Proxy {
	t.Helper()
	p := newActivatedProxy(t)
	cfg := harness.Config{Store: harness.FileStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Server: "shutdown_grace: 1h"}
	harness.WriteFile(t, p.ConfigFile, cfg.YAML(p.Addr, p.AdminAddr))
	return p.Launch("serve", "--config", p.ConfigFile)
}

// endless serves an event stream at /events and a WebSocket at /socket, which stay open. Other
// requests go to next.
func endless(t *testing.T, next harness.Handler) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		switch r.Target {
		case "/events":
			w.Header().Set("Content-Type", "text/event-stream")
			_ = http.NewResponseController(w).Flush()
			<-r.Ctx.Done()
		case "/socket":
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				defer conn.Close()
				_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				_, _ = io.Copy(conn, conn)
				<-t.Context().Done() // ignores the end of the connection
			}
		default:
			next(w, r)
		}
	}
}

// openStreams opens an event stream, over HTTP/1.1 and HTTP/2, and a WebSocket, which echoes.
func openStreams(t *testing.T, p *harness.Proxy) (webSocket io.ReadWriteCloser) {
	t.Helper()
	open := func(client *http.Client, path string, header http.Header) io.ReadCloser {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.Addr+path, nil)
		req.Header = header
		res, err := client.Do(req)
		if err != nil || res.StatusCode > 200 {
			t.Fatalf("got %v and error %v, want a stream", res, err)
		}
		t.Cleanup(func() { res.Body.Close() })
		return res.Body
	}
	// PayDuring tells requests apart by it
	key := func() http.Header { return http.Header{"Idempotency-Key": {harness.NewKey()}} }
	open(http.DefaultClient, "/events", key())
	open(harness.H2CClient(t), "/events", key())
	upgrade := key()
	upgrade["Connection"], upgrade["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	return open(http.DefaultClient, "/socket", upgrade).(io.ReadWriteCloser)
}

func wantEcho(t *testing.T, webSocket io.ReadWriter) {
	t.Helper()
	_, _ = webSocket.Write([]byte{0})
	if _, err := webSocket.Read(make([]byte, 1)); err != nil {
		t.Errorf("got %v, want the WebSocket to stay open", err)
	}
}

func TestRestartThroughSocketFailsNothing(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, endless(t, harness.Created))
	p := startActivated(t, up)
	failed := harness.PayDuring(t, p.Addr, up, func() {
		for range 5 {
			openStreams(t, p)
			p.Restart()
		}
	})
	if failed > 0 {
		t.Error("want no payment to fail")
	}
}

func TestCrashBehindSocketFailsOnlyPaymentsInFlight(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startActivated(t, up)
	failed := harness.PayDuring(t, p.Addr, up, func() {
		p.Kill()
		time.Sleep(time.Second) // RestartSec
		p.Relaunch()
	})
	if failed > harness.TrafficClients {
		t.Error("want each client to lose at most the payment that was in flight")
	}
}

// net/http would drop a request that arrives after its shutdown has begun.
func TestAcceptedConnectionIsServedDuringShutdown(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	// The proxy waits only one second for the request, which a busy machine can exceed.
	harness.Eventually(t, "a late request to be served", func() bool {
		req, conn := harness.Request{Key: harness.NewKey()}, p.Dial(t)
		p.Send(t, harness.Request{Target: "/free"}) // was accepted after conn
		p.Terminate()
		p.AwaitListenerClosed(t)
		_, _ = conn.Write(req.Bytes())
		res, err := conn.Reader.ReadResponse(req)
		p.AwaitExit()
		p.Relaunch()
		return err == nil && res.Status == 201 && up.Last(t).Header.Get("Idempotency-Key") == req.Key
	})
}

// A browser opens connections that it may never use. The proxy logs a warning if they use up its
// shutdown_grace.
func TestUnusedConnectionDoesNotDelayShutdown(t *testing.T) {
	t.Parallel()
	ca := harness.NewCA(t)
	certFile, keyFile := ca.Issue("server", "first")
	for name, secure := range map[string]string{"plain": "", "TLS": fmt.Sprintf(", tls: {cert_file: %q, key_file: %q}", certFile, keyFile)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			cfg := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Server: "shutdown_grace: 1500ms" + secure}
			// A busy machine can exceed the grace period for other reasons.
			harness.Eventually(t, "a shutdown within the grace period", func() bool {
				p := harness.Start(t, cfg)
				p.Dial(t) // is accepted before the connections below
				if secure == "" {
					p.Send(t, harness.Request{Target: "/free"})
				} else {
					for _, protocol := range []string{"http/1.1", "h2"} {
						config := &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1", NextProtos: []string{protocol}}
						if err := tls.Client(p.Dial(t), config).Handshake(); err != nil {
							t.Fatal(err)
						}
					}
				}
				p.Stop()
				return !strings.Contains(p.Log.String(), "shutdown grace period expired")
			})
		})
	}
}

func TestStreamsOutlastOtherRequests(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, endless(t, harness.Gated(g, harness.Created)))
	p := startActivated(t, up)
	webSocket := openStreams(t, p)
	openStreams(t, p).Close()
	payment := p.SendAsync(harness.Request{Key: harness.NewKey()})
	g.AwaitArrival(t)
	p.Terminate()
	p.AwaitLog(t, "draining")
	wantEcho(t, webSocket)
	g.Open()
	payment.Wait(t).WantFresh(t, 201)
	p.AwaitExit()
}

// The proxy could otherwise be reachable from more networks than its configuration says.
func TestSocketForAnotherAddressIsRejected(t *testing.T) {
	t.Parallel()
	p := newActivatedProxy(t)
	_, port, _ := net.SplitHostPort(p.Addr)
	p.Spawn("serve", "--upstream", "http://127.0.0.1:1", "--store", "memory", "--listen", "127.0.0.2:"+port, "--admin-listen", p.AdminAddr)
	if !p.ExitsWithin(harness.Timeout) || p.Cmd.ProcessState.ExitCode() != 1 {
		t.Fatal("want exit code 1")
	}
	p.AwaitLog(t, "systemd passed a socket for "+p.Addr, "ListenStream")
}
