package protocol

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// After either side of an upgraded connection has finished writing, the other side can still write.
func TestUpgradedConnectionCanBeHalfClosed(t *testing.T) {
	t.Parallel()
	type halfCloser interface {
		net.Conn
		CloseWrite() error
	}
	ca := harness.NewCA(t)
	certFile, keyFile := ca.Issue("server", "proxy")
	secure := fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certFile, keyFile)
	for name, tc := range map[string]struct {
		server string
		tls    bool
	}{
		"default":                 {"", false},
		"max_connections":         {"max_connections: 1", false},
		"TLS":                     {secure, true},
		"TLS and max_connections": {secure + ", max_connections: 1", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			upgraded := make(chan halfCloser, 1)
			up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
				conn, _, err := http.NewResponseController(w).Hijack()
				if err != nil {
					panic(err)
				}
				_ = conn.SetDeadline(time.Now().Add(harness.Timeout))
				_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
				upgraded <- conn.(halfCloser)
			})
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: tc.server, Routes: harness.PaymentsRoute})
			for _, clientFirst := range []bool{true, false} {
				client := p.Dial(t).Conn.(halfCloser)
				if tc.tls {
					client = tls.Client(client, &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1"})
				}
				req := harness.Request{Method: "GET", Target: "/socket", Header: []string{"Connection: Upgrade", "Upgrade: echo"}}
				_, _ = client.Write(req.Bytes())
				if res, err := harness.NewResponseReader(client).ReadHead(req); err != nil || res.Status != 101 {
					t.Fatalf("got %v, %v; want status 101", res, err)
				}
				from, to := client, harness.Receive(t, "the upgrade", upgraded)
				defer to.Close()
				if !clientFirst {
					from, to = to, from
				}
				for _, text := range []string{"first", "second"} {
					_, _ = io.WriteString(from, text)
					_ = from.CloseWrite()
					if got, err := io.ReadAll(to); err != nil || string(got) != text {
						t.Errorf("client first: %v: got %q, %v; want %q", clientFirst, got, err, text)
					}
					from, to = to, from
				}
			}
		})
	}
}
