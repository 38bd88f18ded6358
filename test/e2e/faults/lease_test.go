package faults

import (
	"bytes"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// A claim is its owner's as long as the owner renews it, and no longer.

// A request that runs longer than its lease, and longer than the ttl, keeps its key, under both
// policies, against every replica. The ttl of its record runs from its end.
func TestFaultALeaseIsRenewedWhileTheRequestRuns(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		conf := harness.Config{Store: s, UpstreamURL: up.URL, Routes: strings.ReplaceAll(harness.OutcomeRoutes(harness.RenewedLease), ", lease", ", ttl: 10s, lease")}
		p := harness.Start(t, conf)
		other := p
		if s.Shared {
			other = harness.Start(t, conf)
		}
		reqs := []harness.Request{{Target: "/hold", Key: harness.NewKey(), Body: "x"}, {Target: "/release", Key: harness.NewKey(), Body: "x"}}
		var ds []harness.Pending
		var gs []*harness.Gate
		for _, req := range reqs {
			d, g := harness.StartInFlight(t, p, up, req)
			ds, gs = append(ds, d), append(gs, g)
		}
		p.AwaitExpiry(t, harness.Request{Target: "/hold", Key: harness.NewKey()})
		for i, req := range reqs {
			p.Send(t, req).WantRejected(t, 409, "in_progress")
			other.Send(t, req).WantRejected(t, 409, "in_progress")
			gs[i].Open()
			first := ds[i].Wait(t).WantFresh(t, 201)
			other.Send(t, req).WantReplayOf(t, first)
			up.WantKeyExecutions(t, req.Key, 1)
		}
		p.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="hold"}`: 0, `lost_leases_total{route="release"}`: 0})
	})
}

// An owner is killed. When its lease is over, its outcome is unknown: held, or taken over
// and executed again, as the rule says.
func TestFaultTheOwnerIsKilled(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		conf := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		owner, a, b := harness.Start(t, conf), harness.Start(t, conf), harness.Start(t, conf)
		hold, release := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: "x"}, harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		owner.SendAsync(hold)
		owner.SendAsync(release)
		g.AwaitArrival(t)
		g.AwaitArrival(t)
		owner.Kill()
		up.SetHandler(harness.RawCreated)

		for _, res := range harness.SendToEach(t, hold, a, b) {
			res.WantRejected(t, 409, "outcome_unknown")
		}
		responses := harness.SendToEach(t, release, a, b)
		first := responses[0].WantFresh(t, 201)
		responses[1].WantReplayOf(t, first)
		if string(first.Body) != `{"execution":3}` {
			t.Errorf("the successor's response is %q", first.Body)
		}
		g.Open() // the first execution ends now, and nobody hears it
		for _, p := range []*harness.Proxy{a, b} {
			p.Send(t, hold).WantRejected(t, 409, "outcome_unknown")
			p.Send(t, release).WantReplayOf(t, first)
		}
		up.WantKeyExecutions(t, hold.Key, 1)
		up.WantKeyExecutions(t, release.Key, 2)
		a.AwaitMetricAtLeast(t, `conflicts_total{reason="outcome_unknown",route="hold"}`, 1)
		a.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="lease",route="release"}`: 1})
	})
}

// An owner is paused past its lease, and taken over. When it wakes up, its client gets
// what it has, and the record is its successor's.
func TestFaultAPausedOwnerIsTakenOver(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		conf := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		owner, successor := harness.Start(t, conf), harness.Start(t, conf)
		req := harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		late := owner.SendAsync(req)
		g.AwaitArrival(t)
		resume := owner.Suspend()
		up.SetHandler(harness.RawCreated)
		second := harness.SendToEach(t, req, successor)[0].WantFresh(t, 201)
		if string(second.Body) != `{"execution":2}` {
			t.Fatalf("the successor's response is %q", second.Body)
		}
		g.Open()
		resume()
		first := late.Wait(t).WantFresh(t, 201)
		if string(first.Body) != `{"execution":1}` {
			t.Errorf("the old owner's client got %q", first.Body)
		}
		owner.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="release"}`: 1})
		successor.Send(t, req).WantReplayOf(t, second)
		owner.Send(t, req).WantReplayOf(t, second)
		up.WantKeyExecutions(t, req.Key, 2)
		owner.AwaitLog(t, `"outcome":"executed"`, `"lease_lost":true`)
		successor.AwaitMetrics(t, map[string]float64{
			`lost_leases_total{route="release"}`:                    0,
			`unknown_outcomes_total{cause="lease",route="release"}`: 1,
		})
	})
}

// The successor still runs when the old owner wakes up: the old one's end does not end the
// successor's claim.
func TestFaultAPausedOwnerWakesUpWhileItsSuccessorRuns(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g, g2 := harness.NewGate(t), harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		conf := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.RenewedLease)}
		owner, successor, third := harness.Start(t, conf), harness.Start(t, conf), harness.Start(t, conf)
		// One ends with a response, one unknown, one with a response that frees its key.
		ends := map[string]harness.RawHandler{"response": harness.RawCreated, "cut": harness.RawResponse(""), "released": harness.RawResponse("HTTP/1.1 429 Too Many Requests\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")}
		reqs, late := map[string]harness.Request{}, map[string]harness.Pending{}
		for name, end := range ends {
			reqs[name] = harness.Request{Target: "/release", Key: harness.NewKey(), Body: name}
			up.SetHandler(harness.RawGated(g, end))
			late[name] = owner.SendAsync(reqs[name])
			g.AwaitArrival(t)
		}
		resume := owner.Suspend()
		up.SetHandler(harness.RawGated(g2, harness.RawCreated))
		running := map[string]harness.Pending{}
		for name, req := range reqs {
			harness.Eventually(t, "taken over", func() bool {
				d := successor.SendAsync(req)
				select {
				case <-g2.Arrivals:
					running[name] = d
					return true
				case got := <-d:
					if got.Err != nil || harness.ParseProblem(got.Response).Code != "in_progress" {
						t.Fatalf("%v, %v", got.Response, got.Err)
					}
					return false
				}
			})
		}
		g.Open()
		resume()
		for name, d := range late {
			want := map[string]int{"response": 201, "cut": 502, "released": 429}[name]
			if res := d.Wait(t); res.Status != want || res.Get(harness.ReplayHeader) != "" {
				t.Errorf("%s: the old owner's client got\n%s", name, res)
			}
		}
		owner.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="release"}`: 3})
		for _, req := range reqs {
			third.Send(t, req).WantRejected(t, 409, "in_progress")
		}
		g2.Open()
		for name, d := range running {
			second := d.Wait(t).WantFresh(t, 201)
			third.Send(t, reqs[name]).WantReplayOf(t, second)
			owner.Send(t, reqs[name]).WantReplayOf(t, second)
			up.WantKeyExecutions(t, reqs[name].Key, 2)
		}
	})
}

// An owner is cut off from the store for longer than its lease, while its request runs.
func TestFaultAPartitionLongerThanTheLease(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		k := testenv.StartShim(t, s.Addr)
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		owner := harness.Start(t, harness.Config{Store: s.Via(k.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)})
		other := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)})
		hold, release := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: "x"}, harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		lateHold, lateRelease := owner.SendAsync(hold), owner.SendAsync(release)
		g.AwaitArrival(t)
		g.AwaitArrival(t)
		up.SetHandler(harness.RawCreated)
		k.Pause()
		harness.SendToEach(t, hold, other)[0].WantRejected(t, 409, "outcome_unknown")
		second := harness.SendToEach(t, release, other)[0].WantFresh(t, 201)
		owner.AwaitMetricAtLeast(t, `store_failures_total{op="renew"}`, 1)
		k.Cut()
		k.Resume()

		g.Open()
		first := lateHold.Wait(t).WantFresh(t, 201)
		harness.Eventually(t, "recorded", func() bool { return other.Send(t, hold).Get(harness.ReplayHeader) == "true" })
		other.Send(t, hold).WantReplayOf(t, first) // nobody has taken it over, so its record counts
		if old := lateRelease.Wait(t).WantFresh(t, 201); bytes.Equal(old.Body, second.Body) {
			t.Errorf("the old owner's client got its successor's response")
		}
		other.Send(t, release).WantReplayOf(t, second)
		owner.Send(t, release).WantReplayOf(t, second)
		up.WantKeyExecutions(t, hold.Key, 1)
		up.WantKeyExecutions(t, release.Key, 2)
		owner.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="hold"}`: 1, `lost_leases_total{route="release"}`: 1})
	})
}

// The replies to renewals get lost, again and again. The lease holds.
func TestFaultALeaseSurvivesLostRenewals(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.RenewedLease)})
		p.SendAndReplay(t, harness.Request{Target: "/hold", Key: harness.NewKey()}, 201)
		req := harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		d, g := harness.StartInFlight(t, p, up, req)
		for range 3 {
			harness.Receive(t, "loss of a renewal", harness.LoseSwapReply(k, false))
			const renewals = `store_duration_seconds_count{op="renew"}`
			p.AwaitMetricAtLeast(t, renewals, p.Metric(t, "idemproxy_"+renewals)+1) // never two in a row
			direct.Send(t, req).WantRejected(t, 409, "in_progress")
		}
		g.Open()
		first := d.Wait(t).WantFresh(t, 201)
		direct.SendUntilFinal(t, req).WantReplayOf(t, first)
		up.WantKeyExecutions(t, req.Key, 1)
		p.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="release"}`: 0})
	})
}
