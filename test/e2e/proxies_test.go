package e2e

import (
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// An otherProxy is one that others wrote. In its settings DIR, FROM and TO stand for a folder of its own,
// the address that it listens on, and the one that it forwards to.
type otherProxy struct {
	name, program string
	args, config  string // config is what DIR/config has
	noHints       bool   // it loses a response that follows a 103
	noWebSockets  bool
}

const nginxConfig = `
daemon off; master_process off; pid DIR/pid; error_log stderr;
events {}
http {
  access_log off; client_max_body_size 2m;
  client_body_temp_path DIR/1; proxy_temp_path DIR/2; fastcgi_temp_path DIR/3; uwsgi_temp_path DIR/4; scgi_temp_path DIR/5;
  map $http_upgrade $upgrade { default upgrade; "" ""; }
  upstream next { server TO; keepalive 8; }
  server { listen FROM; location / { proxy_pass http://next; proxy_pass_header Date; MORE } }
}`

const haproxyConfig = `
defaults
  mode http
  timeout connect 5s
  timeout client 30s
  timeout server 30s
listen all
  bind FROM
  server next TO MORE
`

var otherProxies = []otherProxy{
	{name: "nginx HTTP1.0", program: "nginx", args: "-e stderr -p DIR -c DIR/config", noWebSockets: true, config: strings.ReplaceAll(nginxConfig, "MORE", "")},
	{name: "nginx HTTP1.1", program: "nginx", args: "-e stderr -p DIR -c DIR/config", noHints: true, config: strings.ReplaceAll(nginxConfig, "MORE",
		"proxy_http_version 1.1; proxy_request_buffering off; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $upgrade;")},
	{name: "HAProxy HTTP1.1", program: "haproxy", args: "-db -f DIR/config", config: strings.ReplaceAll(haproxyConfig, "MORE", "")},
	{name: "HAProxy HTTP2", program: "haproxy", args: "-db -f DIR/config", noHints: true, config: strings.ReplaceAll(haproxyConfig, "MORE", "proto h2 ws h1")},
	{name: "nghttpx HTTP2", program: "nghttpx", args: "--conf=DIR/config --workers=1 -fFROM;no-tls -bTO;;proto=h2", noWebSockets: true},
}

// start starts it, and returns what stops it.
func (o otherProxy) start(t *testing.T, from, to string) (stop func()) {
	t.Helper()
	dir := t.TempDir()
	fill := strings.NewReplacer("DIR", dir, "FROM", from, "TO", to).Replace
	write(t, filepath.Join(dir, "config"), fill(o.config))
	log := &output{}
	cmd := exec.Command(needCommand(t, o.program), strings.Fields(strings.ReplaceAll(fill(o.args), "127.0.0.1:", "127.0.0.1,"))...) // as nghttpx wants it
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, child()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stop = func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}
	t.Cleanup(func() {
		stop()
		if t.Failed() {
			t.Logf("log of %s:\n%s", o.name, tail(log.String(), 4000))
		}
	})
	eventually(t, "listening: "+o.name, func() bool {
		c, err := dial(from)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	return stop
}

// TestOtherProxies has each of them in front of ours, and between ours and the service.
func TestOtherProxies(t *testing.T) {
	t.Parallel()
	for _, o := range otherProxies {
		t.Run(o.name+" in front", func(t *testing.T) {
			t.Parallel()
			port, from := freePort(), local(freePort())
			up := upstreamOn(t, port, created)
			p := start(t, setup{store: memory(), upstream: up.url, upstreams: "connect_timeout: 30s", routes: payments})
			o.start(t, from, p.addr)
			p.addr = from
			checkPayments(t, p, up)
			checkStreams(t, p, up, o)
			checkRestart(t, p, func() { up.server.Close() }, func() *upstream { return upstreamOn(t, port, created) })
		})
		t.Run(o.name+" behind", func(t *testing.T) {
			t.Parallel()
			var protocols http.Protocols
			protocols.SetHTTP1(true)
			protocols.SetUnencryptedHTTP2(true)
			l, from, scheme := listen(t), local(freePort()), "http://"
			if o.program == "nghttpx" {
				scheme = "h2c://"
			}
			up := upstreamFor(t, l, &protocols, created)
			stop := o.start(t, from, l.Addr().String())
			p := start(t, setup{store: memory(), upstream: scheme + from, upstreams: "connect_timeout: 30s", routes: payments})
			checkPayments(t, p, up)
			checkStreams(t, p, up, o)
			checkRestart(t, p, stop, func() *upstream {
				up.responds(created)
				o.start(t, from, l.Addr().String())
				return up
			})
		})
	}
}

// checkPayments sends payments that are executed once each.
func checkPayments(t *testing.T, p *proxy, up *upstream) {
	t.Helper()
	for _, req := range []request{
		{body: "amount=1"},
		{body: strings.Repeat("x", 1_000_000)},
		{body: "5\r\nhello\r\n0\r\n\r\n", unframed: true, header: []string{"Transfer-Encoding: chunked"}},
	} {
		req.key = newKey()
		first := p.twice(t, req, 201)
		var all []pending
		for range 8 {
			all = append(all, p.begin(req))
		}
		for _, again := range all {
			again.wait(t).replays(t, first)
		}
	}
	up.saw(t, 3)
	if got := string(up.last(t).body); got != "hello" {
		t.Errorf("the chunked body came as %q", got)
	}

	// What is refused early is told so.
	for range 5 {
		p.send(t, request{body: strings.Repeat("x", 100_000)}).refused(t, 400, "missing_key")
		p.send(t, request{key: newKey(), body: strings.Repeat("x", 1_800_000)}).refused(t, 413, "request_too_large")
	}

	// One that runs is not begun again, and survives its client.
	g := newGate(t)
	up.responds(held(g, created))
	req := request{key: newKey()}
	c := p.open(t, req)
	g.arrived(t)
	p.send(t, req).refused(t, 409, "in_progress")
	c.Close()
	g.open()
	if res := p.settled(t, req); res.status != 201 || res.get(replayHeader) != "true" {
		t.Errorf("the client that left got\n%s", res)
	}
	up.saw(t, 4)
}

// checkStreams sends a 103, an event stream and a WebSocket through.
func checkStreams(t *testing.T, p *proxy, up *upstream, o otherProxy) {
	t.Helper()
	if !o.noHints {
		up.responds(func(w http.ResponseWriter, r *received) {
			w.Header().Set("Link", "</a.css>; rel=preload")
			w.WriteHeader(http.StatusEarlyHints)
			created(w, r)
		})
		p.twice(t, request{key: newKey()}, 201)
		p.send(t, request{target: "/free"}).fresh(t, 201)
	}

	g := newGate(t)
	up.responds(func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("X-Accel-Buffering", "no") // or nginx holds events back
		_, _ = io.WriteString(w, "data: one\n\n")
		_ = http.NewResponseController(w).Flush()
		g.pass()
	})
	c := p.open(t, request{method: "GET", target: "/events"})
	if _, err := c.wire.head(request{method: "GET"}); err != nil {
		t.Fatal(err)
	}
	for line := ""; line != "data: one"; {
		var err error
		if line, err = c.wire.text(); err != nil {
			t.Fatalf("the first event is held back: %v", err)
		}
	}
	g.open()

	if o.noWebSockets {
		return
	}
	up.responds(hijacked("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\nhello"))
	c = p.open(t, request{method: "GET", target: "/socket", header: []string{"Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="}})
	res, err := c.wire.head(request{method: "GET"})
	if err != nil {
		t.Fatal(err)
	}
	var hello [5]byte
	if _, err := io.ReadFull(c.wire.r, hello[:]); err != nil || res.status != 101 || string(hello[:]) != "hello" {
		t.Errorf("the WebSocket: %s %q, %v", res, hello, err)
	}
}

// checkRestart has the server behind ours go away for a second.
func checkRestart(t *testing.T, p *proxy, stop func(), start func() *upstream) {
	t.Helper()
	stop()
	var all []pending
	body := unique("restart")
	for range 4 {
		all = append(all, p.begin(request{key: newKey(), body: body}), p.begin(request{target: "/free", body: body}))
	}
	time.Sleep(time.Second) // this is what takes a second
	up := start()
	for _, one := range all {
		one.wait(t).fresh(t, 201)
	}
	up.executed(t, body, len(all))
}
