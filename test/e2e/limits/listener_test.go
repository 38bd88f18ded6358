package limits

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

// A head that is too large is refused, and nothing is sent.
func TestBoundedHeads(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: []string{"X-Large: " + strings.Repeat("x", 60<<10)}}
	p.Send(t, req).WantFresh(t, 201)
	req.Header = []string{"X-Large: " + strings.Repeat("x", 100<<10)}
	if got := p.Send(t, req); got.Status != 431 {
		t.Errorf("want 431; the response:\n%s", got)
	}
	if got, err := harness.RoundTrip(p.AdminAddr, req); err != nil || got.Status != 431 {
		t.Errorf("want 431 of the admin listener: %v, %v", got, err)
	}
	up.WantExecutions(t, 1)
}

// A client that takes nothing of its response is cut off after send_timeout. One that takes it
// slowly is not, nor one whose upstream is silent, however long that lasts.
func TestBoundedWaitForSlowReaders(t *testing.T) {
	t.Parallel()
	wrote, cut, others := make(chan error, 1), make(chan error, 1), harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		block, err := make([]byte, 1<<20), error(nil)
		switch r.Target {
		case "/endless":
			for err == nil {
				_, err = w.Write(block)
			}
			cut <- err
		case "/silent":
			_, _ = io.WriteString(w, "one")
			_ = http.NewResponseController(w).Flush()
			others.Wait()
			_, _ = io.WriteString(w, "two")
		default:
			for i := 0; i < 60 && err == nil; i++ {
				_, err = w.Write(block)
			}
			wrote <- err
		}
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "send_timeout: 2s", Routes: harness.PaymentsRoute})
	slow := p.Open(t, harness.Request{Method: "GET", Target: "/endless"})
	go func() {
		for range time.Tick(20 * time.Millisecond) {
			if _, err := io.CopyN(io.Discard, slow, 5_000); err != nil {
				return
			}
		}
	}()
	silent := map[string]*http.Response{}
	for protocol, client := range harness.HTTPClients(t) {
		res, err := client.Get("http://" + p.Addr + "/silent")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		silent[protocol] = res
		others.AwaitArrival(t)
	}
	for _, req := range []harness.Request{{Method: "GET", Target: "/large"}, {Key: harness.NewKey(), Body: "x"}} {
		c, guarded := p.Open(t, req), req.Key != ""
		if err := harness.Receive(t, "end of the upstream's response", wrote); (err == nil) != guarded { // a guarded one is heard to its end
			t.Errorf("guarded %v: the upstream's response ended with %v", guarded, err)
		}
		if n, err := io.Copy(io.Discard, c); n >= 60<<20 {
			t.Errorf("guarded %v: all of the response came through, %v", guarded, err)
		}
	}
	if len(cut) > 0 {
		t.Errorf("a slow reader is cut off: the upstream's response ended with %v", <-cut)
	}
	others.Open()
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
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Target == "/small" { // it waits after its handler has ended
			harness.Created(w, r)
			return
		}
		_, _ = io.WriteString(w, large)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "send_timeout: 6s", Limits: "max_buffered_bytes: 100KiB", Routes: `  - {name: payments, path: /pay, max_request_body: 48KiB}`})
	c, k := harness.NewFrameClient(t, p), harness.NewKey()
	if err := c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0}); err != nil {
		t.Fatal(err)
	}
	c.Post(t, 1, "/pay", k, "x", true)
	c.Post(t, 3, "/pay", harness.NewKey(), "x", true)
	c.Post(t, 5, "/small", harness.NewKey(), "x", true)
	for reset := 0; reset < 3; {
		f, err := c.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if f.Header().Type == http2.FrameRSTStream {
			reset++
		}
	}
	harness.Eventually(t, "free of them", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == 0 })
	if got := p.Send(t, harness.Request{Key: k, Body: "x"}); string(got.Body) != large || got.Get(harness.ReplayHeader) != "true" {
		t.Errorf("it is not replayed:\n%s", got)
	}
	up.WantExecutions(t, 3)
}

// Beyond max_connections clients wait until another one leaves.
func TestBoundedNumberOfConnections(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "max_connections: 2", Routes: harness.PaymentsRoute})
	one, two := p.Dial(t), p.Dial(t)
	ask := func() {
		for _, c := range []*harness.Conn{one, two} {
			req := harness.Request{Method: "GET", Target: "/x"}
			c.Send(t, string(req.Bytes()))
			if _, err := c.Reader.ReadResponse(req); err != nil {
				t.Fatal(err)
			}
		}
	}
	ask()
	third := p.SendAsync(harness.Request{Key: harness.NewKey(), Body: "x"})
	for range 20 {
		ask()
	}
	if len(third) > 0 {
		t.Fatal("a third connection is served")
	}
	up.WantExecutions(t, 42)
	one.Close()
	third.Wait(t).WantFresh(t, 201)
}
