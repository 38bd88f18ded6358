package e2e

import (
	"fmt"
	"net"
	"syscall"
	"testing"
)

// A process that is told to end.

// refusesConnections waits until nobody listens any more.
func (p *proxy) refusesConnections(t *testing.T) {
	t.Helper()
	eventually(t, "refusing connections", func() bool {
		conn, err := net.Dial("tcp", p.addr)
		if err == nil {
			conn.Close()
		}
		return err != nil
	})
}

// After SIGTERM the process is not ready, and serves on for the drain delay; then what runs
// ends and is recorded, and it exits with 0.
func TestFaultStopLetsRequestsEnd(t *testing.T) {
	eachShared(t, func(t *testing.T, shared storage) {
		up := newWireUpstream(t, created201)
		conf := setup{store: shared, upstream: up.url, server: "drain_delay: 10s, shutdown_grace: 1h", routes: payments}
		p, other := start(t, conf), start(t, setup{store: shared, upstream: up.url, routes: payments})
		before, during := request{key: newKey(), body: "x"}, request{key: newKey(), body: "y"}
		d1, g1 := running(t, p, up, before)
		p.terminate()
		eventually(t, "not ready", func() bool { return p.probe("/readyz") == 503 })
		if alive := p.probe("/healthz"); alive != 200 {
			t.Errorf("healthz %d while it drains", alive)
		}
		p.twice(t, request{key: newKey(), body: "z"}, 201) // it still serves
		d2, g2 := running(t, p, up, during)
		p.refusesConnections(t)
		other.send(t, before).refused(t, 409, "in_progress")
		other.send(t, during).refused(t, 409, "in_progress")
		g1.open()
		g2.open()
		first, second := d1.wait(t).fresh(t, 201), d2.wait(t).fresh(t, 201)
		p.ended() // with 0
		other.send(t, before).replays(t, first)
		other.send(t, during).replays(t, second)
		up.ran(t, before.key, 1)
		up.ran(t, during.key, 1)
	})
}

// What is not recorded yet when the process is told to end is recorded before it does.
func TestFaultStopWaitsForTheRecord(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, server: "shutdown_grace: 1h", routes: payments})
		p.twice(t, request{key: newKey()}, 201)
		req := request{key: newKey(), body: "x"}
		d, g := running(t, p, up, req)
		k.hold()
		g.open()
		first := d.wait(t).fresh(t, 201)
		p.terminate()
		p.refusesConnections(t)
		direct.send(t, req).refused(t, 409, "in_progress")
		k.cut()
		k.resume()
		p.ended()
		direct.send(t, req).replays(t, first)
		up.ran(t, req.key, 1)
	})
}

// A store that hung applies the claims of rejected requests when it resumes.
func TestShutdownRollsBackUnforwardedClaims(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		store, p, other := throughShim(t, s, setup{upstream: up.url, server: "shutdown_grace: 1h", routes: payments})
		p.twice(t, request{key: newKey()}, 201)
		store.hold()
		rejected := map[string]pending{}
		for range 50 {
			key := newKey()
			rejected[key] = p.begin(request{key: key})
		}
		for _, one := range rejected {
			one.wait(t).refused(t, 503, "store_unavailable")
		}
		p.terminate()
		p.refusesConnections(t)
		store.resume()
		p.ended()
		for key := range rejected {
			other.send(t, request{key: key}).fresh(t, 201)
			up.ran(t, key, 1)
		}
	})
}

func TestShutdownReportsClaimsNotRolledBack(t *testing.T) {
	t.Parallel()
	up := newWireUpstream(t, created201)
	store, p, _ := throughShim(t, sharedRedis(t), setup{upstream: up.url, server: "shutdown_grace: 1s", routes: payments})
	p.twice(t, request{key: newKey()}, 201)
	store.hold()
	p.send(t, request{key: newKey()}).refused(t, 503, "store_unavailable")
	p.stop()
	p.logged(t, "claims not rolled back before shutdown", `"claims":1`)
}

// What can't end within the grace is cut off, and its outcome is unknown at once, not only when its
// lease is over. The process exits with 0.
func TestFaultStopExceedsItsGrace(t *testing.T) {
	eachShared(t, func(t *testing.T, shared storage) {
		up := newWireUpstream(t, created201)
		conf := setup{store: shared, upstream: up.url, server: "shutdown_grace: 300ms", routes: `  - {name: payments, path: /pay, lease: 1h}`}
		p, other := start(t, conf), start(t, conf)
		req := request{key: newKey(), body: "x"}
		_, g := running(t, p, up, req)
		p.terminate()
		p.ended() // with 0
		p.logged(t, `"outcome":"failed"`, `server.shutdown_grace is too short`)
		g.open()
		other.send(t, req).refused(t, 409, "outcome_unknown")
		up.ran(t, req.key, 1)
	})
}

// A second signal ends the process at once, with 1.
func TestFaultASecondSignalEndsAtOnce(t *testing.T) {
	eachShared(t, func(t *testing.T, shared storage) {
		up := newWireUpstream(t, created201)
		conf := setup{store: shared, upstream: up.url, server: "shutdown_grace: 1h", routes: `  - {name: payments, path: /pay, lease: 6s}`}
		p, other := start(t, conf), start(t, conf)
		for i, second := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
			if i > 0 {
				p = start(t, conf)
			}
			req := request{key: newKey(), body: fmt.Sprint(i)}
			_, g := running(t, p, up, req)
			p.terminate()
			p.refusesConnections(t)
			_ = p.cmd.Process.Signal(second)
			receive(t, "end of the proxy", p.exited)
			p.expected = true
			if code := p.cmd.ProcessState.ExitCode(); code != 1 {
				t.Errorf("the proxy ended with %v, want exit 1", p.cmd.ProcessState)
			}
			g.open()
			everywhere(t, req, other)[0].refused(t, 409, "outcome_unknown")
			up.ran(t, req.key, 1)
		}
	})
}
