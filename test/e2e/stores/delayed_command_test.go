package stores

import (
	"bytes"
	"net"
	"regexp"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests deliver a command to Redis long after idemproxy has stopped waiting for the reply. A
// network or a Redis proxy can cause such a delay.

// Regular expressions that match the proxy's commands on the wire. The 43 characters are an
// operation's ID, which excludes the claim on an internal entry.
const (
	claimCommand   = `[\w-]{43}\r\n\$\d+\r\n\S+\.unfinished\r\n\$0\r\n\r\n\$26\r\nid2c`
	releaseCommand = `\$26\r\nid2c.{22}\r\n\$0\r\n`
)

// A delayer is a TCP relay to Redis that can hold back one command.
type delayer struct {
	addr, redis string
	pattern     atomic.Pointer[regexp.Regexp]
	held        chan []byte
}

func newDelayer(t *testing.T, redis string) *delayer {
	t.Helper()
	l := harness.Listen(t)
	d := &delayer{addr: l.Addr().String(), redis: redis, held: make(chan []byte, 1)}
	harness.ServeConns(t, l, func(client net.Conn) {
		server, err := net.Dial("tcp", redis)
		if err != nil {
			return
		}
		defer server.Close()
		go relayChunks(server, func(b []byte) error {
			_, err := client.Write(b)
			return err
		})
		relayChunks(client, func(b []byte) error {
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

// hold delays the next command that matches the regular expression.
func (d *delayer) hold(command string) { d.pattern.Store(regexp.MustCompile(command)) }

// deliver sends command to Redis and waits for the reply.
func (d *delayer) deliver(t *testing.T, command []byte) {
	t.Helper()
	c, err := harness.Dial(d.redis)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.Send(t, string(command))
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
}

// TestDelayedClaimIsRolledBack delivers a claim after the proxy has already tried twice to roll it
// back. The key must still become free.
func TestDelayedClaimIsRolledBack(t *testing.T) {
	t.Parallel()
	d := newDelayer(t, testenv.StartRedis(t).Addr())
	up := harness.NewRawUpstream(t, harness.RawCreated)
	p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(d.addr, harness.StoreTimeout), UpstreamURL: up.URL, OutageTimeout: harness.Impatient, Routes: harness.PaymentsRoute})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	d.hold(claimCommand)
	p.Send(t, req).WantRejected(t, 503, "store_unavailable")
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="release"}`, 2)
	d.deliver(t, harness.Receive(t, "claim", d.held))
	p.SendUntilFinal(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 1)
}

// TestDelayedReleaseDoesNotFreeNewClaim covers a waiting request that claims a newly released key.
// One of its earlier attempts to claim times out, so the proxy sends a release command to roll that
// back. The test delays the command until the request has claimed the key and is running. The late
// command must have no effect.
func TestDelayedReleaseDoesNotFreeNewClaim(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	d, s := newDelayer(t, server.Addr()), harness.RedisStoreAt(server.Addr(), harness.Timeout)
	busy := harness.NewGate(t)
	up, direct := harness.StartWithRawUpstream(t, s, harness.RawGated(busy, harness.RawResponse("HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")), harness.PaymentsRoute)
	p := harness.Start(t, harness.Config{Store: s.Via(d.addr, harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.WaitingRoute})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := direct.SendAsync(req)
	busy.AwaitArrival(t)
	waiter := p.SendAsync(req)
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="claim"}`, 2)

	d.hold(claimCommand)
	harness.Receive(t, "claim", d.held)
	d.hold(releaseCommand)
	release := harness.Receive(t, "release", d.held)

	g := harness.NewGate(t)
	up.SetHandler(harness.RawGated(g, harness.RawCreated))
	busy.Open()
	first.Wait(t).WantFresh(t, 429)
	g.AwaitArrival(t)
	up.SetHandler(harness.RawCreated)
	d.deliver(t, release)

	direct.Send(t, harness.Request{Key: req.Key, Body: "y"}).WantRejected(t, 409, "in_progress") // a retry might wait
	g.Open()
	waiter.Wait(t).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 2) // one execution that returned 429 and one for the waiter
}
