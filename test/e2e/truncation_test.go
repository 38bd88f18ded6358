package e2e

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

func TestTruncationIsDetectedWithoutKeepAlive(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		if r.header.Get("Connection") == "close" { // Jetty then stops chunking
			hijacked("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhalf")(w, r)
			return
		}
		hijacked("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")(w, r)
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: payments, upstreams: "keep_alive: false"})
	req := request{key: newKey()}
	p.send(t, req).refused(t, 502, "upstream_failed")
	p.send(t, req).refused(t, 409, "outcome_unknown")
	up.saw(t, 1)
}

func TestTruncationIsVisibleOverTLSAndHTTP10(t *testing.T) {
	t.Parallel()
	for _, target := range []string{"/pay", "/free"} {
		for _, ending := range []string{"complete", "broken", "shutdown"} {
			for _, client := range []string{"direct", "nginx"} {
				t.Run(client+"/"+ending+target, func(t *testing.T) {
					t.Parallel()
					if err := streamOverTLS(t, client, target, ending); (err == nil) != (ending == "complete") {
						t.Errorf("reading the response returned error %v", err)
					}
				})
			}
		}
	}
}

// streamOverTLS reads an event stream as an HTTP/1.0 client, and returns the error that ends it.
func streamOverTLS(t *testing.T, client, target, ending string) error {
	t.Helper()
	g, ca := newGate(t), newAuthority(t)
	up := newUpstream(t, func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Type", "text/event-stream")
		io.WriteString(w, "data: 1\n\n")
		http.NewResponseController(w).Flush()
		g.pass()
		if ending == "broken" {
			panic(http.ErrAbortHandler)
		}
	})
	cert, key := ca.issue("server", "first")
	server := fmt.Sprintf("shutdown_grace: 1s, tls: {cert_file: %q, key_file: %q}", cert, key)
	p := start(t, setup{store: memory(), upstream: up.url, routes: payments, server: server})
	var conn io.Reader
	if client == "nginx" {
		front := local(freePort())
		nginx := otherProxies[0]
		nginx.config = strings.NewReplacer("http://next", "https://next", "MORE", "proxy_buffering off;").Replace(nginxConfig)
		nginx.start(t, front, p.addr)
		req, _ := http.NewRequest("POST", "http://"+front+target, strings.NewReader("x"))
		req.Header.Set("Idempotency-Key", newKey())
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		conn = res.Body
	} else {
		direct := tls.Client(p.dial(t), &tls.Config{RootCAs: ca.pool, ServerName: "127.0.0.1"})
		direct.Write(request{target: target, key: newKey(), proto: "HTTP/1.0"}.bytes())
		conn = direct
	}
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	if ending == "shutdown" {
		p.terminate()
		defer p.ended()
	} else {
		g.open()
	}
	_, err := io.ReadAll(conn)
	up.saw(t, 1)
	return err
}
