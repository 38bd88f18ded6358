package e2e

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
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
			t.Run(ending+target, func(t *testing.T) {
				t.Parallel()
				if err := streamOverTLS(t, target, ending); (err == nil) != (ending == "complete") {
					t.Errorf("reading the response returned error %v", err)
				}
			})
		}
	}
}

// streamOverTLS reads an event stream as an HTTP/1.0 client, and returns the error that ends it.
func streamOverTLS(t *testing.T, target, ending string) error {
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
	conn := tls.Client(p.dial(t), &tls.Config{RootCAs: ca.pool, ServerName: "127.0.0.1"})
	conn.Write(request{target: target, key: newKey(), proto: "HTTP/1.0"}.bytes())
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
