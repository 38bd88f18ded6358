package protocol

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

// Resetting an HTTP/2 stream does not cancel a guarded request, and shutdown waits until the
// response is recorded.
func TestHTTP2StreamResetDoesNotCancelRequest(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	s := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p, other := harness.Start(t, s), harness.Start(t, s)
	req, c := harness.Request{Key: harness.NewKey(), Body: "x"}, harness.NewFrameClient(t, p)
	c.Post(t, 1, "/pay", req.Key, req.Body, true)
	g.AwaitArrival(t)
	if err := c.WriteRSTStream(1, http2.ErrCodeCancel); err != nil {
		t.Fatal(err)
	}
	p.Terminate()
	p.AwaitListenerClosed(t)
	// only a retry would wait
	other.Send(t, harness.Request{Key: req.Key, Body: "y"}).WantRejected(t, 409, "in_progress")
	g.Open()
	p.AwaitExit()
	if again := other.Send(t, req); again.Status != 201 || again.Get(harness.ReplayHeader) != "true" {
		t.Errorf("retry got\n%s\nwant a replayed 201", again)
	}
	up.WantExecutions(t, 1)
}

func TestUnixSocketUpstream(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "up.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	up := harness.ServeUpstream(t, l, nil, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "unix://" + socket, Routes: harness.PaymentsRoute})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Target: "/pay?a=1", Body: "x"}, 201)
	up.WantExecutions(t, 1)
	if got := up.Last(t); got.Target != "/pay?a=1" || got.Host != "service.example" {
		t.Errorf("upstream got target %s and host %s, want /pay?a=1 and service.example", got.Target, got.Host)
	}
	up.Server.Close() // also closes the keep-alive connection
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantRejected(t, 502, "upstream_unreachable")
	up.WantExecutions(t, 1)
}

func TestExpectContinue(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	k := harness.NewKey()
	head := harness.Request{Key: k, Unframed: true, Header: []string{"Content-Length: 5", "Expect: 100-continue"}}
	c := p.Open(t, head)
	line, err := c.Reader.ReadLine()
	if err != nil || !strings.HasPrefix(line, "HTTP/1.1 100") {
		t.Fatalf("got %q, %v, want 100 Continue", line, err)
	}
	if _, err := c.Reader.ReadFields(); err != nil {
		t.Fatal(err)
	}
	c.Send(t, "hello")
	first, err := c.Reader.ReadResponse(head)
	if err != nil {
		t.Fatal(err)
	}
	first.WantFresh(t, 201)
	if got := up.Last(t); string(got.Body) != "hello" || got.Header.Get("Expect") != "" {
		t.Errorf("upstream got body %q and Expect %q, want hello and no Expect", got.Body, got.Header.Get("Expect"))
	}
	p.Send(t, harness.Request{Key: k, Body: "hello"}).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

// A request whose target is an absolute URL (RFC 9112, section 3.2) is guarded in the same way as
// one whose target is a path.
func TestAbsoluteFormTarget(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	p.Send(t, harness.Request{Target: "http://service.example/pay?a=1"}).WantRejected(t, 400, "missing_key")
	req := harness.Request{Target: "http://service.example/pay?a=1", Key: harness.NewKey()}
	first := p.SendAndReplay(t, req, 201)
	if got := up.Last(t).Target; got != "/pay?a=1" {
		t.Errorf("upstream got target %q, want /pay?a=1", got)
	}
	req.Target = "/pay?a=1"
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

// The proxy forwards "OPTIONS *" instead of responding to it directly.
func TestOptionsAsteriskIsForwarded(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	p.Send(t, harness.Request{Method: "OPTIONS", Target: "*"}).WantFresh(t, 201)
	up.WantExecutions(t, 1)
	if got := up.Last(t).Target; got != "*" {
		t.Errorf("upstream got target %q, want *", got)
	}
}
