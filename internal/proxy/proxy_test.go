package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/health"
	"idemproxy/internal/proxy/upstream"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// A front is a whole proxy over HTTP, with a store in memory. What its clients send as SEKRIT is
// in no log.
type front struct {
	*testing.T
	*Proxy
	server *httptest.Server
	logs   *observer.ObservedLogs
}

func options(url string, rules ...policy.Rule) Options {
	o := Options{
		Server: DefaultServerConfig(), Admin: health.DefaultConfig(), Upstream: upstream.DefaultConfig(),
		Routes: rules, Store: memstore.Open(memstore.DefaultConfig()), Metrics: metrics.New("test"), AccessLog: true,
	}
	o.Upstream.URL = url
	return o
}

func newFront(t *testing.T, o Options) *front {
	t.Helper()
	core, logs := observer.New(zap.DebugLevel)
	o.Log = zap.New(core)
	p, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	f := &front{t, p, httptest.NewUnstartedServer(p), logs}
	f.server.Config = p.server.Main
	f.server.Start()
	t.Cleanup(func() {
		f.finish()
		p.forwarder.upstream.Close()
		o.Store.Close()
		if text := strings.ToUpper(fmt.Sprint(logs.All())); strings.Contains(text, "SEKRIT") {
			t.Errorf("the log has what a client sent: %s", text)
		}
	})
	return f
}

// finish waits until all requests have ended, and what goes on after them.
func (f *front) finish() {
	f.server.Close()
	f.stop()
	f.active.requests.Wait(context.Background())
	f.active.background.Wait(context.Background())
}

// dial sends bytes as they are, on a connection of their own.
func (f *front) dial(request string) *net.TCPConn {
	f.Helper()
	c, err := net.Dial("tcp", f.server.Listener.Addr().String())
	if err != nil {
		f.Fatal(err)
	}
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(c, request); err != nil {
		f.Fatal(err)
	}
	return c.(*net.TCPConn)
}

// send sends bytes as they are, and returns the response and its body.
func (f *front) send(request string) (*http.Response, string) {
	f.Helper()
	c := f.dial(request)
	defer c.Close()
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		f.Fatalf("%q: %v", request, err)
	}
	body, err := io.ReadAll(res.Body)
	if err != nil {
		f.Fatalf("%q: %v", request, err)
	}
	return res, string(body)
}

// post is a request with a key, and with the same text as its body.
func post(path, key string, header ...string) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: x\r\nIdempotency-Key: %s\r\n%sContent-Length: %d\r\n\r\n%s",
		path, key, strings.Join(append(header, ""), "\r\n"), len(key), key)
}

// postOverHTTP2 sends a request with a key on a connection of its own, and returns the response's status.
func (f *front) postOverHTTP2(path, key, body string) int {
	f.Helper()
	client := &http.Client{Transport: &http.Transport{Protocols: new(http.Protocols)}}
	client.Transport.(*http.Transport).Protocols.SetUnencryptedHTTP2(true)
	defer client.CloseIdleConnections()
	r, err := http.NewRequest("POST", f.server.URL+path, strings.NewReader(body))
	if err != nil {
		f.Fatal(err)
	}
	r.Header.Set("Idempotency-Key", key)
	res, err := client.Do(r)
	if err != nil {
		f.Fatal(err)
	}
	defer res.Body.Close()
	return res.StatusCode
}

// serve serves an upstream for one test, and returns its URL.
func serve(t *testing.T, handle http.HandlerFunc) string {
	t.Helper()
	s := httptest.NewServer(handle)
	t.Cleanup(s.Close)
	return s.URL
}

// counted are the series that begin with one of these names and are not 0.
func (f *front) counted(names ...string) string {
	w := httptest.NewRecorder()
	f.options.Metrics.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	var found []string
	for line := range strings.Lines(w.Body.String()) {
		for _, name := range names {
			if strings.HasPrefix(line, "idemproxy_"+name) && !strings.HasSuffix(line, " 0\n") {
				found = append(found, strings.TrimSpace(strings.TrimPrefix(line, "idemproxy_")))
			}
		}
	}
	return strings.Join(found, "; ")
}

// A faultyStore is a store whose Swap can be replaced.
type faultyStore struct {
	driver.Store
	swap func(id driver.ID, next driver.Entry, swap func() (driver.Entry, bool, error)) (driver.Entry, bool, error)
}

func (s *faultyStore) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	swap := func() (driver.Entry, bool, error) { return s.Store.Swap(ctx, id, seen, next) }
	if s.swap == nil {
		return swap()
	}
	return s.swap(id, next, swap)
}

// ruleFor is the default rule for a path, named by it.
func ruleFor(path string, change ...func(*policy.Rule)) policy.Rule {
	r := policy.DefaultRule()
	r.Name, r.Path = path, path
	for _, c := range change {
		c(&r)
	}
	return r
}

func withMethods(m ...string) func(*policy.Rule) {
	return func(r *policy.Rule) { r.Methods, r.Name = m, m[0]+" "+r.Path }
}

func withMode(m policy.Mode) func(*policy.Rule) { return func(r *policy.Rule) { r.Mode = m } }
