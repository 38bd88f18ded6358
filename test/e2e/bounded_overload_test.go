package e2e

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
)

// limited is routes with a limits section.
func limited(routes, limits string) string { return routes + "\nlimits: {" + limits + "}" }

// Past limits.max_concurrent a request is refused, and its key is as new afterwards.
func TestBoundedNumberOfGuardedRequests(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		if r.method == "POST" {
			g.pass()
		}
		created(w, r)
	})
	p := start(t, setup{store: memory(), upstream: up.url, routes: limited(payments, "max_concurrent: 2")})
	one, two := request{key: newKey(), body: "1"}, request{key: newKey(), body: "2"}
	first, second := p.begin(one), p.begin(two)
	g.arrived(t)
	g.arrived(t)
	three := request{key: newKey(), body: "3"}
	p.send(t, three).refused(t, 503, "overloaded")
	p.send(t, request{method: "GET", target: "/pay"}).fresh(t, 201) // it is not guarded
	up.saw(t, 3)
	g.open()
	first.wait(t).fresh(t, 201)
	second.wait(t).fresh(t, 201)
	three.body = "what the proxy never saw"
	eventually(t, "room", func() bool { return p.send(t, three).status == 201 })
	up.saw(t, 4)
}

// The same past limits.max_buffered_bytes.
func TestBoundedBytesOfRequests(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up, p := startBoth(t, memory(), held(g, created), limited(`  - {name: payments, path: /pay, max_request_body: 48KiB}`, "max_buffered_bytes: 64KiB"))
	body := strings.Repeat("x", 40<<10)
	running := p.begin(request{key: newKey(), body: body})
	g.arrived(t)
	req := request{key: newKey(), body: body}
	p.send(t, req).refused(t, 503, "overloaded")
	chunked := request{key: newKey(), unframed: true, header: []string{"Transfer-Encoding: chunked"}, body: "a000\r\n" + body + "\r\n0\r\n\r\n"}
	p.send(t, chunked).refused(t, 503, "overloaded")
	small := p.begin(request{key: newKey(), body: "small"})
	g.arrived(t)
	g.open()
	running.wait(t).fresh(t, 201)
	small.wait(t).fresh(t, 201)
	p.counted(t, map[string]float64{"buffered_bytes": 0}) // room is given back after the response
	p.send(t, req).fresh(t, 201)
	up.saw(t, 3)
}

// What clients announce and don't send takes no room.
func TestBoundedBytesAreThoseThatCame(t *testing.T) {
	t.Parallel()
	_, p := startBoth(t, memory(), created, limited(`  - {name: payments, path: /pay, max_request_body: 400KiB}`, "max_buffered_bytes: 512KiB"))
	for range 20 {
		head := request{key: newKey(), unframed: true, header: []string{"Content-Length: 400000"}, body: "it begins"}
		p.open(t, head)
	}
	eventually(t, "holding something of each", func() bool { return p.metric(t, "idemproxy_buffered_bytes") >= 20*4096 })
	p.send(t, request{key: newKey(), body: strings.Repeat("x", 200<<10)}).fresh(t, 201)
}

// A response for which there is no room is delivered, and not stored.
func TestBoundedBytesOfResponses(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", 10_000)
	for _, how := range []string{"with its length", "without"} {
		up := newUpstream(t, func(w http.ResponseWriter, _ *received) {
			if how == "with its length" {
				w.Header().Set("Content-Length", itoa(len(large)))
			}
			_, _ = io.WriteString(w, large)
		})
		p := start(t, setup{store: memory(), upstream: up.url, routes: limited(`  - {name: payments, path: /pay, max_request_body: 64KiB}`, "max_buffered_bytes: 100KiB")})
		req := request{key: newKey(), body: how}
		if got := p.send(t, req).fresh(t, 200); string(got.body) != large {
			t.Errorf("%s: %d bytes came through, want %d", how, len(got.body), len(large))
		}
		p.send(t, req).refused(t, 409, "response_not_stored")
		up.saw(t, 1)
		eventually(t, "free of it", func() bool { return p.metric(t, "idemproxy_buffered_bytes") == 0 })
	}
}

// A recorded response takes room for as long as its client takes to read it: four parts, if it is large.
func TestBoundedBytesOfReplays(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", mebibyte)
	up, p := startBoth(t, memory(), func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Length", itoa(len(large)))
		_, _ = io.WriteString(w, large)
	}, limited(`  - {name: payments, path: /pay, max_response_body: 17MiB}`, "max_buffered_bytes: 2MiB"))
	req := request{key: newKey(), body: "x"}
	p.send(t, req).fresh(t, 200)
	p.counted(t, map[string]float64{"buffered_bytes": 0}) // room is given back after the response
	first, second := p.open(t, req), p.open(t, req)
	eventually(t, "holding both", func() bool { return p.metric(t, "idemproxy_buffered_bytes") == 2*4*240<<10 })
	p.send(t, req).refused(t, 503, "overloaded")
	first.Close()
	second.Close()
	eventually(t, "room", func() bool { return p.send(t, req).status == 200 })
	up.saw(t, 1)
}

// bothClients are clients of either protocol, that do nothing by themselves.
func bothClients(t *testing.T) map[string]*http.Client {
	h1 := &http.Transport{DisableCompression: true}
	t.Cleanup(h1.CloseIdleConnections)
	clients := map[string]*http.Client{"HTTP/1.1": {Transport: h1, Timeout: patience}, "h2c": overHTTP2(t)}
	for _, c := range clients {
		c.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	}
	return clients
}

// ask sends a request by a client of net/http, and leaves its response to be read.
func (p *proxy) ask(ctx context.Context, t *testing.T, c *http.Client, key, body string) *http.Response {
	t.Helper()
	return p.askAt(ctx, t, c, request{target: "/pay", key: key, body: body})
}

func (p *proxy) askAt(ctx context.Context, t *testing.T, c *http.Client, r request) *http.Response {
	t.Helper()
	p.secret(r.key)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.addr+r.target, strings.NewReader(r.body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Idempotency-Key", r.key)
	res, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { res.Body.Close() })
	return res
}

// An upstream that falls silent in the middle of a large response is waited for as long as the
// client listens, and not for ever on behalf of one that is gone.
func TestBoundedWaitForASilentUpstream(t *testing.T) {
	t.Parallel()
	for _, status := range []int{200, 429} { // recorded, and released
		t.Run(itoa(status), func(t *testing.T) { t.Parallel(); testWaitForASilentUpstream(t, status) })
	}
}

func testWaitForASilentUpstream(t *testing.T, status int) {
	gone := make(chan struct{})
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		if string(r.body) == "large" {
			defer close(gone)
			w.WriteHeader(status)
			_, _ = w.Write(make([]byte, 200<<10))
			_ = http.NewResponseController(w).Flush()
		}
		<-r.ctx.Done()
	})
	p := start(t, setup{store: memory(), upstream: up.url, upstreams: "response_timeout: 6s", routes: `  - {name: payments, path: /pay, max_response_body: 64KiB}`})
	ctx, leave := context.WithCancel(t.Context())
	res := p.ask(ctx, t, bothClients(t)["HTTP/1.1"], newKey(), "large")
	if _, err := io.ReadFull(res.Body, make([]byte, 200<<10)); err != nil {
		t.Fatal(err)
	}
	p.send(t, request{key: newKey()}).refused(t, 504, "upstream_timeout") // and it began later
	select {
	case <-gone:
		t.Error("the upstream was cut off under a client that listens")
	default:
	}
	leave()
	receive(t, "end of the upstream's request", gone)
}
