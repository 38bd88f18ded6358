package operations

import (
	"io"
	"net/http"
	"net/http/httptrace"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// If a listen address is in use, the process exits with a single error that names the address.
func TestListenAddressInUse(t *testing.T) {
	t.Parallel()
	l := harness.Listen(t)
	defer l.Close()
	taken := l.Addr().String()
	for _, addresses := range [][2]string{{taken, testenv.FreeAddr()}, {testenv.FreeAddr(), taken}} {
		file := filepath.Join(t.TempDir(), "idemproxy.yaml")
		harness.WriteFile(t, file, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://127.0.0.1:1", Routes: harness.PaymentsRoute}.YAML(addresses[0], addresses[1]))
		exit, stdout, stderr := harness.Run(t, "serve", "--config", file)
		if exit != 1 || !strings.Contains(stderr, taken) || strings.Count(stderr, "idemproxy: ") != 1 {
			t.Errorf("got exit code %d, want 1 and one error that names %s:\n%s%s", exit, taken, stdout, stderr)
		}
	}
}

// While the proxy drains, its responses tell clients to close their keep-alive connections. If
// those connections stayed open, shutdown could close one just as a client sent a request on it.
func TestDrainingClosesKeepAliveConnections(t *testing.T) {
	t.Parallel()
	for name, version := range map[string]func(*http.Protocols, bool){"HTTP/1.1": (*http.Protocols).SetHTTP1, "HTTP/2": (*http.Protocols).SetUnencryptedHTTP2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "drain_delay: 10s", Routes: harness.PaymentsRoute})
			transport := &http.Transport{Protocols: new(http.Protocols)}
			version(transport.Protocols, true)
			defer transport.CloseIdleConnections()
			reused := func() (wasReused bool) {
				trace := &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { wasReused = i.Reused }}
				req, err := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), trace), "POST", "http://"+p.Addr+"/pay", strings.NewReader("x"))
				if err != nil {
					t.Fatal(err)
				}
				req.Header.Set("Idempotency-Key", harness.NewKey())
				res, err := transport.RoundTrip(req)
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()
				if _, err := io.Copy(io.Discard, res.Body); err != nil || res.StatusCode != 201 {
					t.Fatalf("got status %d, error %v; want 201", res.StatusCode, err)
				}
				return wasReused
			}
			reused()
			if !reused() {
				t.Error("the connection was not reused before shutdown")
			}
			p.Terminate()
			harness.Eventually(t, "not ready", func() bool { return p.Probe("/readyz") == 503 })
			reused() // this response tells the client to close the connection
			harness.Eventually(t, "using a new connection", func() bool { return !reused() })
			p.AwaitExit()
		})
	}
}

func TestAdminPathsAreServedOnlyOnAdminPort(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	for i, path := range []string{"/metrics", "/healthz", "/readyz", "/livez", "/debug/pprof/", "/favicon.ico"} {
		p.Send(t, harness.Request{Method: "GET", Target: path}).WantFresh(t, 201)
		up.WantExecutions(t, i+1)
	}
	for path, want := range map[string]int{"/healthz": 200, "/readyz": 200, "/livez": 200, "/startupz": 200, "/metrics": 200, "/debug/pprof/": 404, "/": 404, "/pay": 404} {
		if got := p.Probe(path); got != want {
			t.Errorf("admin %s: got status %d, want %d", path, got, want)
		}
	}
	if res, err := harness.RoundTrip(p.AdminAddr, harness.Request{Target: "/readyz"}); err != nil || res.Status != 405 {
		t.Errorf("POST to the admin port: got %v, %v; want 405", res, err)
	}
}

// Without a configuration file, every mutating request that has a key is guarded.
func TestServeWithoutConfigFile(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.NewProxy(t)
	p.Env = []string{"IDEMPROXY_SERVER_LISTEN=" + p.Addr, "IDEMPROXY_ADMIN_LISTEN=" + p.AdminAddr}
	p.Launch("serve", "--upstream", up.URL, "--store", "memory")
	seen := 0
	for _, method := range []string{"POST", "PUT", "PATCH", "DELETE"} {
		for _, target := range []string{"/", "/a/b/c?x=1"} {
			req := harness.Request{Method: method, Target: target, Key: harness.NewKey(), Body: "x"}
			p.SendAndReplay(t, req, 201)
			req.Key = ""
			p.Send(t, req).WantFresh(t, 201)
			p.Send(t, req).WantFresh(t, 201)
			seen += 3
			up.WantExecutions(t, seen)
		}
	}
	p.Send(t, harness.Request{Method: "GET", Target: "/a", Key: harness.NewKey()}).WantFresh(t, 201)
	p.Reload() // there is nothing to reload
	p.AwaitReloads(t, "unchanged", 1)
}
