package operations

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

func preStop(p *harness.Proxy, delay string) harness.Pending {
	return (&harness.Proxy{Addr: p.AdminAddr}).SendAsync(harness.Request{Method: "GET", Target: "/prestop?delay=" + delay})
}

func wantPreStop(t *testing.T, pending harness.Pending, status int, text string) {
	t.Helper()
	if res := pending.Wait(t); res.Status != status || !strings.Contains(string(res.Body), text) {
		t.Errorf("/prestop: got %s, want %d with %q", res, status, text)
	}
}

// /prestop waits for unguarded requests and for guarded streams whose client has left, but not for
// WebSockets or GET streams. It outlasts the admin server's timeouts and changes no state.
func TestPreStopWaitsForRunningRequests(t *testing.T) {
	t.Parallel()
	const events = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n"
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		Server: "shutdown_grace: 2s, send_timeout: 1s, body_timeout: 1s",
	})
	begin := func(response string, req harness.Request) (*harness.Conn, *harness.Gate) {
		g := harness.NewGate(t)
		up.SetHandler(harness.RawStall(g, response))
		c := p.Open(t, req)
		g.AwaitArrival(t)
		if response != "" {
			if _, err := c.Reader.ReadHead(req); err != nil {
				t.Fatal(err)
			}
		}
		return c, g
	}
	live := harness.Request{Method: "GET", Target: "/live", Header: []string{"Connection: Upgrade", "Upgrade: echo"}}
	begin("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n", live)
	begin(events, live)
	c, guarded := begin(events, harness.Request{Key: harness.NewKey(), Body: "x"})
	c.Close()
	_, unguarded := begin("", harness.Request{Target: "/free"})

	wantPreStop(t, preStop(p, "100ms"), 503, "still running after 2.1s: 2;")
	pending := preStop(p, "3s")
	guarded.Open()
	unguarded.Open()
	wantPreStop(t, pending, 200, "no requests")
	for _, delay := range []string{"5", "-1s", "1h"} {
		wantPreStop(t, preStop(p, delay), 400, "delay must be")
	}
	if status := p.Probe("/readyz"); status != 200 {
		t.Errorf("/readyz: got %d, want 200", status)
	}
}

// The number of waiting /prestop calls is limited, and a flood of them does not block the probes.
func TestPreStopFlood(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawCreated, harness.PaymentsRoute)
	var conns []net.Conn
	statuses := make(chan string, 257)
	for range cap(statuses) {
		c, err := net.Dial("tcp", p.AdminAddr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns = append(conns, c)
		io.WriteString(c, "GET /prestop?delay=5m HTTP/1.1\r\nHost: x\r\n\r\n")
		go func() {
			response, _ := io.ReadAll(c)
			statuses <- string(response)
		}()
	}
	if got := harness.Receive(t, "a rejection", statuses); !strings.HasPrefix(got, "HTTP/1.1 429") {
		t.Errorf("got %q, want 429", got)
	}
	if status := p.Probe("/readyz"); status != 200 {
		t.Errorf("/readyz: got %d, want 200", status)
	}
	for _, c := range conns {
		c.Close()
	}
	harness.Eventually(t, "/prestop to succeed again", func() bool { return preStop(p, "0s").Wait(t).Status == 200 })
}

// By the time /prestop returns, a drained instance has closed its idle connections, so that none
// can carry a request to an upstream that is being killed.
func TestDrainClosesIdleConnections(t *testing.T) {
	parallelOnLinux(t)
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		Server: "shutdown_grace: 1m, read_header_timeout: 1h, idle_timeout: 1h",
	})
	unused, first := p.Dial(t), harness.Request{Key: harness.NewKey()}
	idle := p.Open(t, first)
	if _, err := idle.Reader.ReadResponse(first); err != nil {
		t.Fatal(err)
	}
	h2 := harness.NewFrameClient(t, p)
	awaitFrame := func(kind http2.FrameType) {
		t.Helper()
		for {
			f, err := h2.ReadFrame()
			if err != nil {
				t.Fatalf("waiting for %v: %v; %s", kind, err, goAwayAssumption)
			}
			if f.Header().Type == kind {
				return
			}
		}
	}
	h2.Post(t, 1, "/pay", harness.NewKey(), "x", true)
	awaitFrame(http2.FrameData)

	if exit, _, stderr := harness.Run(t, "drain", "--instance", p.Addr); exit != 0 {
		t.Fatal(stderr)
	}
	wantPreStop(t, preStop(p, "0s"), 200, "no requests")
	late := harness.Request{Key: harness.NewKey()}
	_, _ = idle.Write(late.Bytes())
	if res, err := idle.Reader.ReadResponse(late); err == nil {
		t.Errorf("got %s on a connection that should be closed", res)
	}
	up.WantKeyExecutions(t, late.Key, 0)
	awaitFrame(http2.FrameGoAway)
	_ = unused.SetDeadline(time.Now().Add(harness.Timeout))
	if _, err := io.ReadAll(unused); err != nil {
		t.Errorf("waiting for the proxy to close the connection: %v", err)
	}

	// A running request is never cut, and new connections are still served.
	slow, g := harness.StartInFlight(t, p, up, harness.Request{Key: harness.NewKey()})
	_, _ = io.ReadAll(p.Dial(t)) // returns once a younger connection has been closed as idle
	g.Open()
	slow.Wait(t).WantFresh(t, 201)
}

const goAwayAssumption = "trackedConn.goAway (listener/idle.go) relies on net/http reporting an idle HTTP/2 connection, and leaving no frame half written"

// net/http reports an HTTP/2 connection as idle while its last frames are still on their way to a
// slow client. Draining must neither close it nor put a GOAWAY in the middle of a frame.
func TestDrainSparesSlowHTTP2Client(t *testing.T) {
	parallelOnLinux(t)
	const streams = 100
	up := harness.NewUpstream(t, harness.Text(200, strings.Repeat("x", 3000)))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Server: "send_timeout: 1h"})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// Each client asks for more than the socket buffers hold, reads nothing, and cancels its
	// requests.
	clients := make([]*harness.FrameClient, 8)
	for i := range clients {
		clients[i] = harness.NewFrameClient(t, p)
		must(clients[i].WriteWindowUpdate(0, 1<<20))
		for n := range uint32(streams) {
			clients[i].Post(t, 2*n+1, "/free", harness.NewKey(), "x", true)
		}
		harness.Eventually(t, "the requests to be forwarded", func() bool { return len(up.Requests()) == (i+1)*streams })
	}
	_, _, _ = harness.Run(t, "drain", "--instance", p.Addr)
	for _, c := range clients {
		for n := range uint32(streams) {
			must(c.WriteRSTStream(2*n+1, http2.ErrCodeCancel))
		}
	}
	for range 3 {
		_, _ = io.ReadAll(p.Dial(t)) // returns once a younger connection has been closed as idle
	}
	for _, c := range clients {
		must(c.SetDeadline(time.Now().Add(harness.Timeout)))
		for goAway := false; !goAway; {
			f, err := c.ReadFrame()
			if err != nil {
				t.Fatalf("waiting for GOAWAY: %v; %s", err, goAwayAssumption)
			}
			if data, ok := f.(*http2.DataFrame); ok && strings.Trim(string(data.Data()), "x") != "" {
				t.Fatalf("corrupt DATA frame: %q; %s", strings.Trim(string(data.Data()), "x"), goAwayAssumption)
			}
			goAway = f.Header().Type == http2.FrameGoAway
		}
	}
	for range 2 {
		_, _ = io.ReadAll(p.Dial(t))
	}
	must(clients[0].WritePing(false, [8]byte{}))
	_, err := clients[0].ReadFrame()
	must(err)
}

// Requests that a pause holds back get a retryable response when the proxy shuts down.
func TestShutdownDuringPause(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Server: "drain_delay: 1s"})
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/pause?for=4m", ""), 200, "")
	requests := []harness.Request{{Target: "/free", Key: harness.NewKey(), Body: "x"}, {Key: harness.NewKey(), Body: "x"}}
	conns := []*harness.Conn{p.Open(t, requests[0]), p.Open(t, requests[1])}
	harness.Eventually(t, "waiting", func() bool { return p.Metric(t, `idemproxy_in_flight{route="payments"}`) == 1 })
	p.Stop()
	for i, req := range requests {
		res, err := conns[i].Reader.ReadResponse(req)
		if err != nil || res.Status != 503 || res.Get("X-Should-Retry") != "true" || !strings.Contains(string(res.Body), "shutting down") {
			t.Errorf("request %d: got %v, %v; want a retryable 503", i, res, err)
		}
		up.WantKeyExecutions(t, req.Key, 0)
	}
}
