package abuse

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestUpgradeWithBody keeps sending a request body while the upstream accepts an upgrade.
func TestUpgradeWithBody(t *testing.T) {
	chunks := []byte(strings.Repeat("8\r\nxxxxxxxx\r\n", 20_000))
	upstream := func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, _ = io.Copy(io.Discard, conn)
	}
	app := &application{others: upstream}
	p := harness.StartInContainer(t, smallContainer, harness.Config{UpstreamURL: scenario{}.startUpstream(t, app), Routes: harness.PaymentsRoute, Store: harness.MemoryStore()})
	request := append([]byte(strings.TrimSuffix(webSocketRequest, "\r\n")+"Transfer-Encoding: chunked\r\n\r\n"), chunks...)
	var sent atomic.Int64
	var attackers sync.WaitGroup
	for range 2 {
		attackers.Go(func() {
			for sent.Add(1) < 1000 {
				c, err := net.Dial("tcp", p.Addr)
				if err != nil {
					t.Errorf("the proxy is gone after %d requests: %v", sent.Load(), err)
					return
				}
				_ = c.SetDeadline(time.Now().Add(time.Second))
				go c.Write(request)
				_, _ = c.Read(make([]byte, 512))
				_ = c.(*net.TCPConn).SetLinger(0)
				c.Close()
			}
		})
	}
	attackers.Wait()
}

// TestLargeClientHellos holds TLS WebSockets whose handshakes and records were as large as
// possible.
func TestLargeClientHellos(t *testing.T) {
	ca := harness.NewCA(t)
	protocols := []string{"http/1.1"}
	for i := range 240 {
		protocols = append(protocols, fmt.Sprintf("%0250d", i))
	}
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/chat" {
			echoWebSocket(w, r)
			return
		}
		capacityUpstream(w, r)
	}
	scenario{
		Description: "750 TLS WebSockets with a ClientHello of 60 kB and full records, beside 29 MB in the memory store",
		CA:          ca, Upstream: upstream, Config: harness.Config{Routes: "  - {name: large, path: /large}"},
	}.run(t, func(p *harness.Proxy) {
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool}}}
		for range 32 {
			req, _ := http.NewRequest(http.MethodPost, "https://"+p.Addr+"/large", strings.NewReader("x"))
			req.Header.Set("Idempotency-Key", harness.NewKey())
			statusOf(client, req)
		}
		for i := range 750 {
			c, err := tls.DialWithDialer(&net.Dialer{Timeout: 3 * time.Second}, "tcp", p.Addr, &tls.Config{RootCAs: ca.Pool, NextProtos: protocols, DynamicRecordSizingDisabled: true, CurvePreferences: []tls.CurveID{tls.X25519}})
			if err != nil {
				t.Logf("connection %d: %v", i, err)
				return
			}
			t.Cleanup(func() { c.Close() })
			_ = c.SetDeadline(time.Now().Add(3 * time.Second))
			_, _ = io.WriteString(c, webSocketRequest)
			buf := make([]byte, 512)
			if n, _ := c.Read(buf); bytes.Contains(buf[:n], []byte(" 101 ")) {
				_, _ = c.Write(bytes.Repeat(largeMessage, 2))
				_, _ = io.CopyN(io.Discard, c, 64<<10)
			}
		}
	})
}
