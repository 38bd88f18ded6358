package e2e

import (
	"io"
	"net/http"
	"net/http/httptrace"
	"path/filepath"
	"strings"
	"testing"
)

// These tests are about the life of the process.

// A port that is taken is named, on the one line that tells why the process ends.
func TestAPortThatIsTaken(t *testing.T) {
	t.Parallel()
	l := listen(t)
	defer l.Close()
	taken := l.Addr().String()
	for _, addresses := range [][2]string{{taken, local(freePort())}, {local(freePort()), taken}} {
		file := filepath.Join(t.TempDir(), "idemproxy.yaml")
		write(t, file, setup{store: memory(), upstream: "http://127.0.0.1:1", routes: payments}.yaml(addresses[0], addresses[1]))
		exit, stdout, stderr := once(t, "serve", "--config", file)
		if exit != 1 || !strings.Contains(stderr, taken) || strings.Count(stderr, "idemproxy: ") != 1 {
			t.Errorf("exit %d, want 1 and a line that names %s:\n%s%s", exit, taken, stdout, stderr)
		}
	}
}

// While it drains, responses tell clients to leave their connections, so that none of these
// is cut when a request is on its way.
func TestADrainingProxyLetsConnectionsGo(t *testing.T) {
	t.Parallel()
	for name, version := range map[string]func(*http.Protocols, bool){"HTTP/1.1": (*http.Protocols).SetHTTP1, "HTTP/2": (*http.Protocols).SetUnencryptedHTTP2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := newUpstream(t, created)
			p := start(t, setup{store: memory(), upstream: up.url, server: "drain_delay: 10s", routes: payments})
			transport := &http.Transport{Protocols: new(http.Protocols)}
			version(transport.Protocols, true)
			defer transport.CloseIdleConnections()
			reused := func() (kept bool) {
				trace := &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { kept = i.Reused }}
				req, err := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), trace), "POST", "http://"+p.addr+"/pay", strings.NewReader("x"))
				if err != nil {
					t.Fatal(err)
				}
				req.Header.Set("Idempotency-Key", newKey())
				res, err := transport.RoundTrip(req)
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()
				if _, err := io.Copy(io.Discard, res.Body); err != nil || res.StatusCode != 201 {
					t.Fatalf("status %d, %v", res.StatusCode, err)
				}
				return kept
			}
			reused()
			if !reused() {
				t.Error("no connection is kept while nothing ends")
			}
			p.terminate()
			eventually(t, "not ready any more", func() bool { return p.probe("/readyz") == 503 })
			reused() // it is told here
			eventually(t, "on a connection of its own", func() bool { return !reused() })
			p.ended()
		})
	}
}

func TestEveryPathOfTheProxyIsTheUpstreams(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, payments)
	for i, path := range []string{"/metrics", "/healthz", "/readyz", "/livez", "/debug/pprof/", "/favicon.ico"} {
		p.send(t, request{method: "GET", target: path}).fresh(t, 201)
		up.saw(t, i+1)
	}
	for path, want := range map[string]int{"/healthz": 200, "/readyz": 200, "/livez": 200, "/startupz": 200, "/metrics": 200, "/debug/pprof/": 404, "/": 404, "/pay": 404} {
		if got := p.probe(path); got != want {
			t.Errorf("admin %s: %d, want %d", path, got, want)
		}
	}
	if res, err := exchange(p.admin, request{target: "/readyz"}); err != nil || res.status != 405 {
		t.Errorf("POST to the admin port: %v, %v; nothing there changes anything", res, err)
	}
}

// Without a file every mutating request that carries a key is guarded.
func TestServeWithoutAFile(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	p := newProxy(t)
	p.environment = []string{"IDEMPROXY_SERVER_LISTEN=" + p.addr, "IDEMPROXY_ADMIN_LISTEN=" + p.admin}
	p.launch("serve", "--upstream", up.url)
	seen := 0
	for _, method := range []string{"POST", "PUT", "PATCH", "DELETE"} {
		for _, target := range []string{"/", "/a/b/c?x=1"} {
			req := request{method: method, target: target, key: newKey(), body: "x"}
			p.twice(t, req, 201)
			req.key = ""
			p.send(t, req).fresh(t, 201)
			p.send(t, req).fresh(t, 201)
			seen += 3
			up.saw(t, seen)
		}
	}
	p.send(t, request{method: "GET", target: "/a", key: newKey()}).fresh(t, 201)
	p.hangUp() // there is nothing to reload
	p.reloaded(t, "unchanged", 1)
}
