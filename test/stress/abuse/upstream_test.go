package abuse

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// nginxFront returns a scenario.Front that starts nginx with HTTP/2. With a CA, nginx uses TLS.
func nginxFront(t *testing.T, ca *harness.CA) func(addr string) string {
	return func(addr string) string {
		dir, front := t.TempDir(), testenv.FreeAddr()
		scheme, listen := "h2c://", front+" http2"
		if ca != nil {
			cert, key := ca.Issue("nginx", "nginx")
			scheme, listen = "https://", fmt.Sprintf("%s ssl backlog=4096; ssl_protocols TLSv1.3; ssl_certificate %s; ssl_certificate_key %s", listen, cert, key)
		}
		harness.WriteFile(t, filepath.Join(dir, "config"), strings.NewReplacer("DIR", dir, "LISTEN", listen, "NEXT", addr).Replace(`
daemon off; master_process off; pid DIR/pid; error_log stderr;
events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 20;
  client_body_temp_path DIR/1; proxy_temp_path DIR/2; fastcgi_temp_path DIR/3; uwsgi_temp_path DIR/4; scgi_temp_path DIR/5;
  server { listen LISTEN; location / { proxy_pass http://NEXT; } }
}`))
		testenv.StartProcess(t, exec.Command(testenv.RequireProgram(t, "nginx"), "-e", "stderr", "-p", dir, "-c", dir+"/config"), testenv.Listens(front))
		return scheme + front
	}
}

// keyedRequest returns a request with a new key, which is guarded if it is a POST to /pay.
func keyedRequest(ctx context.Context, p *harness.Proxy, method, target, body string) *http.Request {
	req, _ := http.NewRequestWithContext(ctx, method, "http://"+p.Addr+target, strings.NewReader(body))
	req.Header.Set("Idempotency-Key", harness.NewKey())
	return req
}

// statusOf sends req and discards the response body. It returns 0 if the request fails.
func statusOf(client *http.Client, req *http.Request) int {
	res, err := client.Do(req)
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, res.Body)
	return res.StatusCode
}

func TestUpstreamNeverReadsBodies(t *testing.T) {
	const unguarded, guarded = 100, 4
	var arrived atomic.Int64
	upstream := func(_ http.ResponseWriter, r *http.Request) {
		arrived.Add(1)
		<-r.Context().Done()
	}
	scenario{
		Description: "h2c upstream: 100 unguarded 1.2 MB bodies and 4 guarded 1 MB bodies that it never reads",
		H2C:         true, Upstream: upstream, Config: harness.Config{Server: "shutdown_grace: 1s"},
	}.run(t, func(p *harness.Proxy) {
		client, body := &http.Client{Transport: &http.Transport{}}, strings.Repeat("x", 1_200_000)
		for range unguarded {
			go statusOf(client, keyedRequest(t.Context(), p, http.MethodGet, "/search", body))
		}
		for range guarded {
			go statusOf(client, keyedRequest(t.Context(), p, http.MethodPost, "/pay", body[:1_000_000]))
		}
		harness.Eventually(t, "forwarding the requests", func() bool { return arrived.Load() == unguarded+guarded })
	})
}

func TestUnreadResponsesFromHTTP2Upstream(t *testing.T) {
	const responses = 100
	var running atomic.Int64
	upstream := func(w http.ResponseWriter, r *http.Request) {
		running.Add(1)
		defer running.Add(-1)
		chunk := make([]byte, 32<<10)
		for range 256 {
			_, _ = w.Write(chunk)
		}
		<-r.Context().Done()
	}
	scenario{Description: "h2c upstream: 100 responses of 8 MiB that the client never reads", H2C: true, Upstream: upstream}.run(t, func(p *harness.Proxy) {
		client := harness.H2CClient(t)
		client.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 1}
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		for range responses {
			res, err := client.Do(keyedRequest(ctx, p, http.MethodGet, "/download", ""))
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
		}
		time.Sleep(2 * time.Second) // the duration of the attack
		leave()
		harness.Eventually(t, "canceling the upstream requests", func() bool { return running.Load() == 0 })
	})
}

// TestRequestsThatCloseNginxConnections sends requests that nginx answers by closing the connection
// or resetting the stream. nginx also closes every connection after 20 requests.
func TestRequestsThatCloseNginxConnections(t *testing.T) {
	triggers := []func(*http.Request){
		func(r *http.Request) { r.Header.Set("Cookie", strings.Repeat("c", 20_000)) },
		func(r *http.Request) { r.URL.RawQuery = strings.Repeat("q", 20_000) },
		func(r *http.Request) {
			for i := range 400 {
				r.Header.Set(fmt.Sprint("X-", i), strings.Repeat("v", 100))
			}
		},
		func(r *http.Request) { r.Header.Set("Te", "trailers, gzip"); r.Host = "a..b" },
		func(r *http.Request) { r.URL.Path = "/../.." + r.URL.Path },
	}
	scenario{Description: "h2c upstream (nginx): 20 kB cookies and URLs, 400 fields, invalid hosts and paths", Front: nginxFront(t, nil)}.run(t, func(p *harness.Proxy) {
		client := &http.Client{Transport: &http.Transport{}, Timeout: harness.Timeout}
		for range 20 {
			for i, trigger := range triggers {
				for _, target := range []string{"/pay", "/search"} {
					req := keyedRequest(t.Context(), p, http.MethodPost, target, "x")
					trigger(req)
					if status := statusOf(client, req); status < http.StatusBadRequest {
						t.Fatalf("trigger %d on %s: got status %d, want an error", i, target, status)
					}
				}
			}
		}
	})
}

func TestRapidResetsThroughToNginx(t *testing.T) {
	var cancels sync.Map // by key
	upstream := func(_ http.ResponseWriter, r *http.Request) {
		if cancel, ok := cancels.LoadAndDelete(r.Header.Get("Idempotency-Key")); ok {
			cancel.(context.CancelFunc)()
		}
		<-r.Context().Done()
	}
	scenario{Description: "h2c upstream (nginx): 2,000 requests that are reset once forwarded", Front: nginxFront(t, nil), Upstream: upstream}.run(t, func(p *harness.Proxy) {
		var attackers sync.WaitGroup
		for range 20 {
			attackers.Go(func() {
				client := harness.H2CClient(t)
				for range 100 {
					ctx, cancel := context.WithCancel(t.Context())
					req := keyedRequest(ctx, p, http.MethodGet, "/search", "")
					cancels.Store(req.Header.Get("Idempotency-Key"), cancel)
					statusOf(client, req)
					cancel()
				}
			})
		}
		attackers.Wait()
	})
}

// TestManyUpstreamConnections measures the cost of giving each request its own upstream connection.
// The upstream holds every call until the proxy has forwarded or rejected all of them.
func TestManyUpstreamConnections(t *testing.T) {
	const calls = 1000
	var forwarded, rejected atomic.Int64
	all := make(chan struct{})
	upstream := func(_ http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			return
		}
		forwarded.Add(1)
		select {
		case <-all:
		case <-r.Context().Done():
		}
	}
	ca := harness.NewCA(t)
	scenario{
		Description: "TLS upstream (nginx): 1,000 concurrent guarded gRPC calls", MayReject: true,
		Front: nginxFront(t, ca), Upstream: upstream, Config: harness.Config{Upstream: "tls: {ca_file: " + ca.File + "}"},
	}.run(t, func(p *harness.Proxy) {
		var clients [5]*http.Client // one connection each
		for i := range clients {
			clients[i] = harness.H2CClient(t)
			statusOf(clients[i], keyedRequest(t.Context(), p, http.MethodGet, "/connect", ""))
		}
		var requests sync.WaitGroup
		for i := range int64(calls) {
			requests.Go(func() {
				req := keyedRequest(t.Context(), p, http.MethodPost, "/pay", "x")
				req.Header.Set("Content-Type", "application/grpc")
				statusOf(clients[i%5], req)
				rejected.Add(1) // only counts while the upstream holds the forwarded calls
			})
			if i%50 == 49 {
				harness.Eventually(t, "forwarding the calls", func() bool { return forwarded.Load()+rejected.Load() > i })
			}
		}
		close(all)
		requests.Wait()
		if t.Logf("%d calls were forwarded", forwarded.Load()); forwarded.Load() < calls/4 {
			t.Errorf("want at least %d", calls/4)
		}
	})
}
