package e2e

import (
	"bytes"
	"net"
	"regexp"
	"sync/atomic"
	"testing"
)

// A command reaches Redis long after the proxy has given it up. A network can do that, and so can a
// proxy in front of Redis.

// Commands as the proxy sends them.
const (
	claimCommand   = `\$0\r\n\r\n\$26\r\nid2c`
	releaseCommand = `\$26\r\nid2c.{22}\r\n\$0\r\n`
)

// A delayer is a way to Redis that can hold back one command.
type delayer struct {
	addr, redis string
	pattern     atomic.Pointer[regexp.Regexp]
	held        chan []byte
}

func newDelayer(t *testing.T, redis string) *delayer {
	t.Helper()
	l := listen(t)
	d := &delayer{addr: l.Addr().String(), redis: redis, held: make(chan []byte, 1)}
	serve(t, l, func(client net.Conn) {
		server, err := net.Dial("tcp", redis)
		if err != nil {
			return
		}
		defer server.Close()
		go each(server, func(b []byte) error {
			_, err := client.Write(b)
			return err
		})
		each(client, func(b []byte) error {
			if p := d.pattern.Load(); p != nil && p.Match(b) && !bytes.Contains(b, []byte(".probe.")) && d.pattern.CompareAndSwap(p, nil) {
				d.held <- bytes.Clone(b)
				return nil
			}
			_, err := server.Write(b)
			return err
		})
	})
	return d
}

// hold holds back the next command of this kind.
func (d *delayer) hold(command string) { d.pattern.Store(regexp.MustCompile(command)) }

// deliver gives Redis a command, and waits until it has run.
func (d *delayer) deliver(t *testing.T, command []byte) {
	t.Helper()
	c, err := dial(d.redis)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.send(t, string(command))
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
}

// A claim arrives after it has been withdrawn twice. Its key becomes free all the same.
func TestFaultAClaimArrivesLate(t *testing.T) {
	t.Parallel()
	d := newDelayer(t, startProcess(t).addr())
	up, p := startWire(t, redisVia(d.addr, storeTimeout), created201, payments)
	req := request{key: newKey(), body: "x"}
	d.hold(claimCommand)
	p.send(t, req).refused(t, 503, "store_unavailable")
	p.grew(t, `store_duration_seconds_count{op="release"}`, 2)
	d.deliver(t, receive(t, "claim", d.held))
	p.settled(t, req).fresh(t, 201)
	up.ran(t, req.key, 1)
}

// A waiting request claims a key that was freed. No replica of Redis gets the claim, so it is released.
// That release arrives when the request has claimed the key again, and runs. It must not free the key.
func TestFaultAReleaseArrivesLate(t *testing.T) {
	t.Parallel()
	master := startProcess(t)
	replica := replicaOf(t, master)
	d, s := newDelayer(t, master.addr()), redisVia(master.addr(), patience)
	busy := newGate(t)
	up, direct := startWire(t, s, gated(busy, raw("HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")), payments)
	p := start(t, setup{store: s.via(d.addr, storeTimeout, "wait_replicas: 1"), upstream: up.url, routes: waiting})
	req := request{key: newKey(), body: "x"}
	first := direct.begin(req)
	busy.arrived(t)
	waiter := p.begin(req)
	p.grew(t, `store_duration_seconds_count{op="claim"}`, 2)

	g := newGate(t)
	up.does(gated(g, created201))
	replica.pause()
	d.hold(releaseCommand)
	busy.open()
	first.wait(t).fresh(t, 429)
	release := receive(t, "release", d.held)
	replica.resume()
	g.arrived(t)
	up.does(created201)
	d.deliver(t, release)

	direct.send(t, req).refused(t, 409, "in_progress")
	g.open()
	waiter.wait(t).fresh(t, 201)
	up.ran(t, req.key, 2) // the 429, and one execution
}
