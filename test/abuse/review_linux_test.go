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
	end := time.Now().Add(10 * time.Second)
	for range 2 {
		attackers.Go(func() {
			for time.Now().Before(end) && sent.Add(1) < 10_000 {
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
	t.Logf("%d requests", sent.Load())
}

// TestHealthyUploadBesideIdleConnections checks that idle connections return the memory that they borrow.
func TestHealthyUploadBesideIdleConnections(t *testing.T) {
	cr := newCrowd(t)
	upstream := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		cr.ServeHTTP(w, r)
	}
	scenario{
		Config: harness.Config{Routes: "  - {name: upload, path: /upload, max_request_body: 16MiB}"}, Upstream: upstream,
	}.measure(t, func(p *harness.Proxy) {
		for range 1600 {
			if c, err := cr.dial(p); err == nil {
				_ = c.get("/page")
			}
		}
		time.Sleep(1200 * time.Millisecond)
		post := func(path string, size int) {
			req, _ := http.NewRequest(http.MethodPost, "http://"+p.Addr+path, bytes.NewReader(make([]byte, size)))
			req.Header.Set("Idempotency-Key", harness.NewKey())
			began := time.Now()
			if status := statusOf(&http.Client{Timeout: 12 * time.Second}, req); status != http.StatusOK {
				t.Errorf("%d bytes to %s got status %d", size, path, status)
			}
			t.Logf("%d bytes to %s took %v", size, path, time.Since(began))
		}
		var uploads sync.WaitGroup
		uploads.Go(func() { post("/upload", 10<<20) })
		time.Sleep(time.Second)
		post("/pay", 40_000)
		uploads.Wait()
	})
}

// TestLargeClientHellos holds TLS WebSockets whose handshakes and records were as large as possible.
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
	scenario{CA: ca, Upstream: upstream, Config: harness.Config{Routes: "  - {name: large, path: /large}"}}.measure(t, func(p *harness.Proxy) {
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

// TestHealthyDownloadBesideStreams reports the speed of a download before and after 100 idle streams start.
func TestHealthyDownloadBesideStreams(t *testing.T) {
	block := make([]byte, 1<<20)
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/file" {
			for range 100 {
				_, _ = w.Write(block)
			}
			return
		}
		w.Header().Set("Content-Type", "application/x-ndjson")
		_, _ = w.Write(firstMessage)
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}
	scenario{Upstream: upstream}.measure(t, func(p *harness.Proxy) {
		download := func() {
			for name, client := range map[string]*http.Client{"http1": {}, "h2c": harness.H2CClient(t)} {
				began := time.Now()
				res, err := client.Get("http://" + p.Addr + "/file")
				if err != nil {
					t.Fatal(err)
				}
				n, _ := io.Copy(io.Discard, res.Body)
				res.Body.Close()
				t.Logf("%s: %d bytes in %v", name, n, time.Since(began))
			}
		}
		download()
		for range 100 {
			_, _ = dialAttacker(t, p, getRequest("/stream")).Read(make([]byte, 512))
		}
		download()
	})
}
