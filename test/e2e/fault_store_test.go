package e2e

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
)

// Between the proxy and its store everything may get lost or come late: a command, or the
// reply to one that was applied.

// throughShim starts two proxies on one store, the first by way of a shim and with more settings
// of the store, with a request behind them: the scripts are known to Redis then.
func throughShim(t *testing.T, s storage, conf setup, more ...string) (k *shim, p, direct *proxy) {
	t.Helper()
	k = newShim(t, s.addr)
	conf.store = s.via(k.addr, storeTimeout, more...)
	p = start(t, conf)
	conf.store = s
	direct = start(t, conf)
	return k, p, direct
}

// The reply to a claim is lost after it was applied. It is recognised when it is repeated:
// the client does not meet itself.
func TestFaultTheReplyOfAClaimIsLost(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: bothOutcomes(30 * time.Second)})
		for _, target := range []string{"/hold", "/release"} {
			p.twice(t, request{target: target, key: newKey()}, 201)
			req := request{target: target, key: newKey(), body: "x"}
			lost := k.lose(false)
			first := p.send(t, req).fresh(t, 201)
			receive(t, "loss of the reply", lost)
			up.ran(t, req.key, 1)
			direct.send(t, req).replays(t, first)
			p.send(t, req).replays(t, first)
			up.ran(t, req.key, 1)
		}
		p.counted(t, map[string]float64{`store_failures_total{op="claim"}`: 0})
	})
}

// The reply to a claim never comes. The client is refused in time, nothing is sent, and
// the key is not held for a lease: the claim is taken back.
func TestFaultTheReplyOfAClaimNeverComes(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: payments})
		p.twice(t, request{key: newKey()}, 201)
		req := request{key: newKey(), body: "x"}
		lost := k.lose(true)
		p.send(t, req).refused(t, 503, "store_unavailable")
		receive(t, "loss of the reply", lost)
		up.ran(t, req.key, 0)
		first := direct.settled(t, req).fresh(t, 201)
		p.send(t, req).replays(t, first)
		up.ran(t, req.key, 1)
		p.counted(t, map[string]float64{`store_failures_total{op="claim"}`: 1})
	})
}

// The reply to a completion is lost, with its connection or in silence. The completion
// counts, and is recognised when it is repeated.
func TestFaultTheReplyOfACompletionIsLost(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: payments})
		p.twice(t, request{key: newKey()}, 201)
		done := map[*response]request{}
		for _, stall := range []bool{false, true} {
			req := request{key: newKey(), body: "x"}
			d, g := running(t, p, up, req)
			lost := k.lose(stall)
			g.open()
			receive(t, "loss of the reply", lost)
			first := d.wait(t).fresh(t, 201)
			direct.send(t, req).replays(t, first)
			p.send(t, req).replays(t, first)
			done[first] = req
		}
		p.counted(t, map[string]float64{
			`unknown_outcomes_total{cause="store",route="payments"}`: 0,
			`lost_leases_total{route="payments"}`:                    0,
		})
		p.stop() // nothing is repeated after that
		for first, req := range done {
			direct.send(t, req).replays(t, first)
			up.ran(t, req.key, 1)
		}
	})
}

// The same for the two other ends of a claim: unknown, and released.
func TestFaultTheReplyOfAnotherEndIsLost(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: bothOutcomes(30 * time.Second)})
		p.twice(t, request{target: "/hold", key: newKey()}, 201)
		successors := map[*response]request{}
		for _, stall := range []bool{false, true} {
			for _, target := range []string{"/hold", "/release"} {
				g := newGate(t)
				up.does(gated(g, raw("")))
				req := request{target: target, key: newKey(), body: "x"}
				running := p.begin(req)
				g.arrived(t)
				lost := k.lose(stall)
				g.open()
				receive(t, "loss of the reply", lost)
				running.wait(t).refused(t, 502, "upstream_failed")
				up.does(created201)
				if target == "/hold" {
					direct.send(t, req).refused(t, 409, "outcome_unknown")
					up.ran(t, req.key, 1)
				} else {
					successors[direct.send(t, req).fresh(t, 201)] = req
				}
			}
		}
		p.stop() // nothing is repeated after that
		for first, req := range successors {
			direct.send(t, req).replays(t, first) // the repeated release freed nobody else's
			up.ran(t, req.key, 2)
		}
	})
}

// The store accepts connections and never responds, for longer than a lease. Clients are
// refused in time and nothing is sent. When it goes on, it applies what it was sent in
// that time; no key is stuck by that.
// With a pool of one connection all but one wait for that.
func TestFaultTheStoreAcceptsAndNeverResponds(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		for _, pool := range []string{"many connections", map[string]string{"redis": "pool_size: 1", "postgres": "max_conns: 1"}[s.kind]} {
			t.Run(pool, func(t *testing.T) {
				t.Parallel()
				var more []string
				if strings.Contains(pool, ":") {
					more = []string{pool}
				}
				neverResponds(t, s, more...)
			})
		}
	})
}

func neverResponds(t *testing.T, s storage, more ...string) {
	t.Helper()
	up := newWireUpstream(t, created201)
	k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: bothOutcomes(brief)}, more...)
	p.settled(t, request{target: "/hold", key: newKey()}).fresh(t, 201)
	k.hold()
	var reqs []request
	for i := range 40 {
		reqs = append(reqs, request{target: []string{"/hold", "/release"}[i%2], key: newKey(), body: "x"})
	}
	for _, wave := range [][]request{reqs[:1], reqs[1:]} { // one alone, and many at once
		var all []pending
		for _, req := range wave {
			all = append(all, p.begin(req))
		}
		for _, d := range all {
			d.wait(t).refused(t, 503, "store_unavailable")
		}
	}
	p.reportsStoreOutage()
	p.grew(t, `store_failures_total{op="claim"}`, 40)
	for _, req := range reqs {
		up.ran(t, req.key, 0)
	}
	k.resume()

	for _, req := range reqs {
		var first *response
		eventually(t, "free", func() bool {
			first = direct.send(t, req)
			code := problemOf(first).Code
			return code != "in_progress" && code != "outcome_unknown" // for a moment, until it is withdrawn
		})
		first.fresh(t, 201)
		up.ran(t, req.key, 1)
	}
	for _, req := range reqs {
		if res := p.settled(t, req); res.status != 201 || res.get(replayHeader) != "true" {
			t.Errorf("the retry got\n%s", res)
		}
		up.ran(t, req.key, 1)
	}
	p.waitStore()
}

// The store is cut off again and again, at any moment. Nobody is executed twice.
func TestFaultTheConnectionsAreCutAgainAndAgain(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: `  - {name: payments, path: /pay, lease: 5m}`})
		firsts := map[string]*response{}
		reqs := make([]request, 60)
		for i := range reqs {
			reqs[i] = request{key: newKey(), body: fmt.Sprint("body ", i)}
			time.AfterFunc(time.Duration(i%20)*time.Millisecond, k.cut)
			for _, d := range []pending{p.begin(reqs[i]), p.begin(reqs[i])} {
				switch res := d.wait(t); {
				case res.status == 201 && res.get(replayHeader) == "":
					if firsts[reqs[i].key] != nil {
						t.Fatal("a second fresh response")
					}
					firsts[reqs[i].key] = res
				case res.status != 201 && res.status != 409 && res.status != 503:
					t.Fatalf("the client got\n%s", res)
				}
			}
		}
		for _, req := range reqs {
			res := direct.settled(t, req)
			if first := firsts[req.key]; first != nil {
				res.replays(t, first)
			} else if res.status != 201 {
				t.Errorf("the retry got\n%s", res)
			}
			up.ran(t, req.key, 1)
		}
		p.counted(t, map[string]float64{`unknown_outcomes_total{cause="store",route="payments"}`: 0})
	})
}

// A store that is full takes the record of a claim that it has, and no new claim.
func TestFaultAFullStoreTakesTheRecordOfAClaim(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", 8<<10)
	up, p := startWire(t, storage{yaml: "type: memory, memory: {max_bytes: 64KiB}"}, raw(fmt.Sprintf("HTTP/1.1 201 Created\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(large), large)), payments)
	req := request{key: newKey(), body: "x"}
	first := p.send(t, req).fresh(t, 201)
	p.send(t, request{key: newKey(), body: "x"}).refused(t, 503, "store_unavailable")
	p.send(t, req).replays(t, first)
	up.ran(t, req.key, 1)
}

// A replica loses its store while a client follows a response there, and something before the store still accepts
// connections and ends them. That is no end of the response.
func TestFaultAFollowerLosesItsStore(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		const size = 3_000_000
		g := newGate(t)
		up := newUpstream(t, halves(size, g))
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: resumable})
		client, req := bothClients(t)["HTTP/1.1"], request{target: "/pay", key: newKey(), body: stream}
		first, follower := direct.begun(t, client, req), p.begun(t, client, req)
		k.redirect("127.0.0.1:1")
		k.cut()
		brokenOff(t, follower, content(1, size))
		g.open()
		if got, err := io.ReadAll(first.Body); err != nil || !bytes.Equal(got, content(1, size)) {
			t.Errorf("the first client got %d bytes, %v", len(got), err)
		}
		up.saw(t, 1)
	})
}
