package e2e

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
)

// A head that is too large is refused, and nothing is sent.
func TestBoundedHeads(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, payments)
	req := request{key: newKey(), body: "x", header: []string{"X-Large: " + strings.Repeat("x", 60<<10)}}
	p.send(t, req).fresh(t, 201)
	req.header = []string{"X-Large: " + strings.Repeat("x", 100<<10)}
	if got := p.send(t, req); got.status != 431 {
		t.Errorf("want 431; the response:\n%s", got)
	}
	if got, err := exchange(p.admin, req); err != nil || got.status != 431 {
		t.Errorf("want 431 of the admin listener: %v, %v", got, err)
	}
	up.saw(t, 1)
}

// A client that takes nothing of its response is cut off after send_timeout. One that takes it
// slowly is not, nor one whose upstream is silent, however long that lasts.
func TestBoundedWaitForSlowReaders(t *testing.T) {
	t.Parallel()
	wrote, cut, others := make(chan error, 1), make(chan error, 1), newGate(t)
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		block, err := make([]byte, 1<<20), error(nil)
		switch r.target {
		case "/endless":
			for err == nil {
				_, err = w.Write(block)
			}
			cut <- err
		case "/silent":
			_, _ = io.WriteString(w, "one")
			_ = http.NewResponseController(w).Flush()
			others.pass()
			_, _ = io.WriteString(w, "two")
		default:
			for i := 0; i < 60 && err == nil; i++ {
				_, err = w.Write(block)
			}
			wrote <- err
		}
	})
	p := start(t, setup{store: memory(), upstream: up.url, server: "send_timeout: 2s", routes: payments})
	slow := p.open(t, request{method: "GET", target: "/endless"})
	go func() {
		for range time.Tick(20 * time.Millisecond) {
			if _, err := io.CopyN(io.Discard, slow, 5_000); err != nil {
				return
			}
		}
	}()
	silent := map[string]*http.Response{}
	for protocol, client := range bothClients(t) {
		res, err := client.Get("http://" + p.addr + "/silent")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		silent[protocol] = res
		others.arrived(t)
	}
	for _, req := range []request{{method: "GET", target: "/large"}, {key: newKey(), body: "x"}} {
		c, guarded := p.open(t, req), req.key != ""
		if err := receive(t, "end of the upstream's response", wrote); (err == nil) != guarded { // a guarded one is heard to its end
			t.Errorf("guarded %v: the upstream's response ended with %v", guarded, err)
		}
		if n, err := io.Copy(io.Discard, c); n >= 60<<20 {
			t.Errorf("guarded %v: all of the response came through, %v", guarded, err)
		}
	}
	if len(cut) > 0 {
		t.Errorf("a slow reader is cut off: the upstream's response ended with %v", <-cut)
	}
	others.open()
	for protocol, res := range silent {
		if body, err := io.ReadAll(res.Body); err != nil || string(body) != "onetwo" {
			t.Errorf("%s: a silent response ended with %q, %v", protocol, body, err)
		}
	}
}

// Over HTTP/2 a client can keep its window shut. After send_timeout its response makes room for the
// next one, and can be replayed.
func TestBoundedWaitForAWindow(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 50<<10)
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		if r.target == "/small" { // it waits after its handler has ended
			created(w, r)
			return
		}
		_, _ = io.WriteString(w, large)
	})
	p := start(t, setup{store: memory(), upstream: up.url, server: "send_timeout: 6s", limits: "max_buffered_bytes: 100KiB", routes: `  - {name: payments, path: /pay, max_request_body: 48KiB}`})
	c, k := newFrameClient(t, p), newKey()
	if err := c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0}); err != nil {
		t.Fatal(err)
	}
	c.post(t, 1, "/pay", k, "x", true)
	c.post(t, 3, "/pay", newKey(), "x", true)
	c.post(t, 5, "/small", newKey(), "x", true)
	for reset := 0; reset < 3; {
		f, err := c.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if f.Header().Type == http2.FrameRSTStream {
			reset++
		}
	}
	eventually(t, "free of them", func() bool { return p.metric(t, "idemproxy_buffered_bytes") == 0 })
	if got := p.send(t, request{key: k, body: "x"}); string(got.body) != large || got.get(replayHeader) != "true" {
		t.Errorf("it is not replayed:\n%s", got)
	}
	up.saw(t, 3)
}

// Beyond max_connections clients wait until another one leaves.
func TestBoundedNumberOfConnections(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	p := start(t, setup{store: memory(), upstream: up.url, server: "max_connections: 2", routes: payments})
	one, two := p.dial(t), p.dial(t)
	ask := func() {
		for _, c := range []*client{one, two} {
			req := request{method: "GET", target: "/x"}
			c.send(t, string(req.bytes()))
			if _, err := c.wire.response(req); err != nil {
				t.Fatal(err)
			}
		}
	}
	ask()
	third := p.begin(request{key: newKey(), body: "x"})
	for range 20 {
		ask()
	}
	if len(third) > 0 {
		t.Fatal("a third connection is served")
	}
	up.saw(t, 42)
	one.Close()
	third.wait(t).fresh(t, 201)
}
