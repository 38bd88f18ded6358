package e2e

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

// A claim is its owner's as long as the owner renews it, and no longer.

// bothOutcomes are routes for which only the policy differs.
func bothOutcomes(lease time.Duration) string {
	return fmt.Sprintf(`
  - {name: hold, path: /hold, lease: %v}
  - {name: release, path: /release, lease: %v, on_unknown_outcome: release}`, lease, lease)
}

// everywhere sends a request to each replica until the response is no longer "in progress".
func everywhere(t *testing.T, r request, replicas ...*proxy) (responses []*response) {
	t.Helper()
	for _, p := range replicas {
		eventually(t, "no longer in progress", func() bool {
			res := p.send(t, r)
			if problemOf(res).Code == "in_progress" {
				return false
			}
			responses = append(responses, res)
			return true
		})
	}
	return responses
}

// A request that runs longer than its lease, and longer than the ttl, keeps its key, under both
// policies, against every replica. The ttl of its record runs from its end.
func TestFaultALeaseIsRenewedWhileTheRequestRuns(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		conf := setup{store: s, upstream: up.url, routes: strings.ReplaceAll(bothOutcomes(steady), ", lease", ", ttl: 10s, lease")}
		p := start(t, conf)
		other := p
		if s.shared {
			other = start(t, conf)
		}
		reqs := []request{{target: "/hold", key: newKey(), body: "x"}, {target: "/release", key: newKey(), body: "x"}}
		var ds []pending
		var gs []*gate
		for _, req := range reqs {
			d, g := running(t, p, up, req)
			ds, gs = append(ds, d), append(gs, g)
		}
		p.outlast(t, request{target: "/hold", key: newKey()})
		for i, req := range reqs {
			p.send(t, req).refused(t, 409, "in_progress")
			other.send(t, req).refused(t, 409, "in_progress")
			gs[i].open()
			first := ds[i].wait(t).fresh(t, 201)
			other.send(t, req).replays(t, first)
			up.ran(t, req.key, 1)
		}
		p.counted(t, map[string]float64{`lost_leases_total{route="hold"}`: 0, `lost_leases_total{route="release"}`: 0})
	})
}

// An owner is killed. When its lease is over, its outcome is unknown: held, or taken over
// and executed again, as the rule says.
func TestFaultTheOwnerIsKilled(t *testing.T) {
	eachShared(t, func(t *testing.T, shared storage) {
		g := newGate(t)
		up := newWireUpstream(t, gated(g, created201))
		conf := setup{store: shared, upstream: up.url, routes: bothOutcomes(brief)}
		owner, a, b := start(t, conf), start(t, conf), start(t, conf)
		hold, release := request{target: "/hold", key: newKey(), body: "x"}, request{target: "/release", key: newKey(), body: "x"}
		owner.begin(hold)
		owner.begin(release)
		g.arrived(t)
		g.arrived(t)
		owner.kill()
		up.does(created201)

		for _, res := range everywhere(t, hold, a, b) {
			res.refused(t, 409, "outcome_unknown")
		}
		responses := everywhere(t, release, a, b)
		first := responses[0].fresh(t, 201)
		responses[1].replays(t, first)
		if string(first.body) != `{"execution":3}` {
			t.Errorf("the successor's response is %q", first.body)
		}
		g.open() // the first execution ends now, and nobody hears it
		for _, p := range []*proxy{a, b} {
			p.send(t, hold).refused(t, 409, "outcome_unknown")
			p.send(t, release).replays(t, first)
		}
		up.ran(t, hold.key, 1)
		up.ran(t, release.key, 2)
		a.grew(t, `conflicts_total{reason="outcome_unknown",route="hold"}`, 1)
		a.counted(t, map[string]float64{`unknown_outcomes_total{cause="lease",route="release"}`: 1})
	})
}

// An owner is paused past its lease, and taken over. When it wakes up, its client gets
// what it has, and the record is its successor's.
func TestFaultAPausedOwnerIsTakenOver(t *testing.T) {
	eachShared(t, func(t *testing.T, shared storage) {
		g := newGate(t)
		up := newWireUpstream(t, gated(g, created201))
		conf := setup{store: shared, upstream: up.url, routes: bothOutcomes(brief)}
		owner, successor := start(t, conf), start(t, conf)
		req := request{target: "/release", key: newKey(), body: "x"}
		late := owner.begin(req)
		g.arrived(t)
		resume := owner.pause()
		up.does(created201)
		second := everywhere(t, req, successor)[0].fresh(t, 201)
		if string(second.body) != `{"execution":2}` {
			t.Fatalf("the successor's response is %q", second.body)
		}
		g.open()
		resume()
		first := late.wait(t).fresh(t, 201)
		if string(first.body) != `{"execution":1}` {
			t.Errorf("the old owner's client got %q", first.body)
		}
		owner.counted(t, map[string]float64{`lost_leases_total{route="release"}`: 1})
		successor.send(t, req).replays(t, second)
		owner.send(t, req).replays(t, second)
		up.ran(t, req.key, 2)
		owner.logged(t, `"outcome":"executed"`, `"lease_lost":true`)
		successor.counted(t, map[string]float64{
			`lost_leases_total{route="release"}`:                    0,
			`unknown_outcomes_total{cause="lease",route="release"}`: 1,
		})
	})
}

// The successor still runs when the old owner wakes up: the old one's end does not end the
// successor's claim.
func TestFaultAPausedOwnerWakesUpWhileItsSuccessorRuns(t *testing.T) {
	eachShared(t, func(t *testing.T, shared storage) {
		g, g2 := newGate(t), newGate(t)
		up := newWireUpstream(t, gated(g, created201))
		conf := setup{store: shared, upstream: up.url, routes: bothOutcomes(steady)}
		owner, successor, third := start(t, conf), start(t, conf), start(t, conf)
		// One ends with a response, one unknown, one with a response that frees its key.
		ends := map[string]act{"response": created201, "cut": raw(""), "released": raw("HTTP/1.1 429 Too Many Requests\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")}
		reqs, late := map[string]request{}, map[string]pending{}
		for name, end := range ends {
			reqs[name] = request{target: "/release", key: newKey(), body: name}
			up.does(gated(g, end))
			late[name] = owner.begin(reqs[name])
			g.arrived(t)
		}
		resume := owner.pause()
		up.does(gated(g2, created201))
		running := map[string]pending{}
		for name, req := range reqs {
			eventually(t, "taken over", func() bool {
				d := successor.begin(req)
				select {
				case <-g2.arrivals:
					running[name] = d
					return true
				case got := <-d:
					if got.err != nil || problemOf(got.res).Code != "in_progress" {
						t.Fatalf("%v, %v", got.res, got.err)
					}
					return false
				}
			})
		}
		g.open()
		resume()
		for name, d := range late {
			want := map[string]int{"response": 201, "cut": 502, "released": 429}[name]
			if res := d.wait(t); res.status != want || res.get(replayHeader) != "" {
				t.Errorf("%s: the old owner's client got\n%s", name, res)
			}
		}
		owner.counted(t, map[string]float64{`lost_leases_total{route="release"}`: 3})
		for _, req := range reqs {
			third.send(t, req).refused(t, 409, "in_progress")
		}
		g2.open()
		for name, d := range running {
			second := d.wait(t).fresh(t, 201)
			third.send(t, reqs[name]).replays(t, second)
			owner.send(t, reqs[name]).replays(t, second)
			up.ran(t, reqs[name].key, 2)
		}
	})
}

// An owner is cut off from the store for longer than its lease, while its request runs.
func TestFaultAPartitionLongerThanTheLease(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		k := newShim(t, s.addr)
		g := newGate(t)
		up := newWireUpstream(t, gated(g, created201))
		owner := start(t, setup{store: s.via(k.addr, storeTimeout), upstream: up.url, routes: bothOutcomes(brief)})
		other := start(t, setup{store: s, upstream: up.url, routes: bothOutcomes(brief)})
		hold, release := request{target: "/hold", key: newKey(), body: "x"}, request{target: "/release", key: newKey(), body: "x"}
		lateHold, lateRelease := owner.begin(hold), owner.begin(release)
		g.arrived(t)
		g.arrived(t)
		up.does(created201)
		k.hold()
		everywhere(t, hold, other)[0].refused(t, 409, "outcome_unknown")
		second := everywhere(t, release, other)[0].fresh(t, 201)
		owner.grew(t, `store_failures_total{op="renew"}`, 1)
		k.cut()
		k.resume()

		g.open()
		first := lateHold.wait(t).fresh(t, 201)
		eventually(t, "recorded", func() bool { return other.send(t, hold).get(replayHeader) == "true" })
		other.send(t, hold).replays(t, first) // nobody has taken it over, so its record counts
		if old := lateRelease.wait(t).fresh(t, 201); bytes.Equal(old.body, second.body) {
			t.Errorf("the old owner's client got its successor's response")
		}
		other.send(t, release).replays(t, second)
		owner.send(t, release).replays(t, second)
		up.ran(t, hold.key, 1)
		up.ran(t, release.key, 2)
		owner.counted(t, map[string]float64{`lost_leases_total{route="hold"}`: 1, `lost_leases_total{route="release"}`: 1})
	})
}

// The replies to renewals get lost, again and again. The lease holds.
func TestFaultALeaseSurvivesLostRenewals(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newWireUpstream(t, created201)
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: bothOutcomes(steady)})
		p.twice(t, request{target: "/hold", key: newKey()}, 201)
		req := request{target: "/release", key: newKey(), body: "x"}
		d, g := running(t, p, up, req)
		for range 3 {
			receive(t, "loss of a renewal", k.lose(false))
			const renewals = `store_duration_seconds_count{op="renew"}`
			p.grew(t, renewals, p.metric(t, "idemproxy_"+renewals)+1) // never two in a row
			direct.send(t, req).refused(t, 409, "in_progress")
		}
		g.open()
		first := d.wait(t).fresh(t, 201)
		direct.settled(t, req).replays(t, first)
		up.ran(t, req.key, 1)
		p.counted(t, map[string]float64{`lost_leases_total{route="release"}`: 0})
	})
}
