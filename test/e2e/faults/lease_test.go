package faults

import (
	"bytes"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// TestLeaseIsRenewedWhileRequestRuns verifies that a request keeps its key even if it runs for
// longer than both the lease and the TTL. This must be true on every instance and with either
// on_unknown_outcome policy. The record's TTL starts when the request completes.
func TestLeaseIsRenewedWhileRequestRuns(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Defaults: "ttl: 10s, in_flight: reject", Routes: harness.OutcomeRoutes(harness.RenewedLease)}
		p := harness.Start(t, cfg)
		other := p
		if s.Shared {
			other = harness.Start(t, cfg)
		}
		reqs := []harness.Request{{Target: "/hold", Key: harness.NewKey(), Body: "x"}, {Target: "/release", Key: harness.NewKey(), Body: "x"}}
		var pending []harness.Pending
		var gates []*harness.Gate
		for _, req := range reqs {
			d, g := harness.StartInFlight(t, p, up, req)
			pending, gates = append(pending, d), append(gates, g)
		}
		p.AwaitExpiry(t, harness.Request{Target: "/hold", Key: harness.NewKey()})
		for i, req := range reqs {
			p.Send(t, req).WantRejected(t, 409, "in_progress")
			other.Send(t, req).WantRejected(t, 409, "in_progress")
			gates[i].Open()
			first := pending[i].Wait(t).WantFresh(t, 201)
			other.Send(t, req).WantReplayOf(t, first)
			up.WantKeyExecutions(t, req.Key, 1)
		}
		p.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="hold"}`: 0, `lost_leases_total{route="release"}`: 0})
	})
}

// TestKilledOwnerLeavesUnknownOutcome kills an instance and waits for its lease to expire.
// Depending on the route's on_unknown_outcome setting, the key is then either held or taken over by
// a retry that executes the request again.
func TestKilledOwnerLeavesUnknownOutcome(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		cfg := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		owner, a, b := harness.Start(t, cfg), harness.Start(t, cfg), harness.Start(t, cfg)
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
			t.Errorf("successor's response = %q, want execution 3", first.Body)
		}
		g.Open() // the original executions finish, but their proxy is gone
		for _, p := range []*harness.Proxy{a, b} {
			p.Send(t, hold).WantRejected(t, 409, "outcome_unknown")
			p.Send(t, release).WantReplayOf(t, first)
		}
		up.WantKeyExecutions(t, hold.Key, 1)
		up.WantKeyExecutions(t, release.Key, 2)
		a.AwaitMetricAtLeast(t, `conflicts_total{reason="outcome_unknown",route="hold"}`, 1)
		a.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="crash",route="release"}`: 1})
	})
}

// TestSuspendedOwnerIsTakenOver suspends an instance until its lease expires and another instance
// takes over the key. After the first instance resumes, its client still gets the original
// response, but retries get the response that the second instance recorded.
func TestSuspendedOwnerIsTakenOver(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		cfg := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		owner, successor := harness.Start(t, cfg), harness.Start(t, cfg)
		req := harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		late := owner.SendAsync(req)
		g.AwaitArrival(t)
		resume := owner.Suspend()
		up.SetHandler(harness.RawCreated)
		second := harness.SendToEach(t, req, successor)[0].WantFresh(t, 201)
		if string(second.Body) != `{"execution":2}` {
			t.Fatalf("successor's response = %q, want execution 2", second.Body)
		}
		g.Open()
		resume()
		first := late.Wait(t).WantFresh(t, 201)
		if string(first.Body) != `{"execution":1}` {
			t.Errorf("stale owner's response = %q, want execution 1", first.Body)
		}
		owner.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="release"}`: 1})
		successor.Send(t, req).WantReplayOf(t, second)
		owner.Send(t, req).WantReplayOf(t, second)
		up.WantKeyExecutions(t, req.Key, 2)
		owner.AwaitLog(t, `"outcome":"executed"`, `"lease_lost":true`)
		successor.AwaitMetrics(t, map[string]float64{
			`lost_leases_total{route="release"}`:                    0,
			`unknown_outcomes_total{cause="crash",route="release"}`: 1,
		})
	})
}

// TestStaleOwnerCannotEndSuccessorsClaim suspends an instance until a second instance takes over
// the key. The first instance resumes while the second is still running the request. The new claim
// must survive no matter how the first instance's request ends.
func TestStaleOwnerCannotEndSuccessorsClaim(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g, g2 := harness.NewGate(t), harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		cfg := harness.Config{Store: shared, UpstreamURL: up.URL, Defaults: "in_flight: reject", Routes: harness.OutcomeRoutes(harness.RenewedLease)}
		owner, successor, third := harness.Start(t, cfg), harness.Start(t, cfg), harness.Start(t, cfg)
		// One stale request ends with a normal response, one with an unknown outcome, and one with
		// a response that releases the key.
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
			harness.Eventually(t, "the successor has taken over the key", func() bool {
				d := successor.SendAsync(req)
				select {
				case <-g2.Arrivals:
					running[name] = d
					return true
				case got := <-d:
					if got.Err != nil || harness.ParseProblem(got.Response).Code != "in_progress" {
						t.Fatalf("got response %v and error %v, want in_progress", got.Response, got.Err)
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
				t.Errorf("%s: stale owner's client got\n%s\nwant a fresh %d", name, res, want)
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

// TestPartitionOutlastsLease disconnects an instance from the store while requests are running. The
// partition lasts longer than the lease.
func TestPartitionOutlastsLease(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		shim := testenv.StartShim(t, s.Addr)
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		owner := harness.Start(t, harness.Config{Store: s.Via(shim.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)})
		other := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)})
		hold, release := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: "x"}, harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		lateHold, lateRelease := owner.SendAsync(hold), owner.SendAsync(release)
		g.AwaitArrival(t)
		g.AwaitArrival(t)
		up.SetHandler(harness.RawCreated)
		shim.Pause()
		harness.SendToEach(t, hold, other)[0].WantRejected(t, 409, "outcome_unknown")
		second := harness.SendToEach(t, release, other)[0].WantFresh(t, 201)
		owner.AwaitMetricAtLeast(t, `store_failures_total{op="renew"}`, 1)
		shim.Cut()
		shim.Resume()

		g.Open()
		first := lateHold.Wait(t).WantFresh(t, 201)
		harness.Eventually(t, "the response is recorded", func() bool { return other.Send(t, hold).Get(harness.ReplayHeader) == "true" })
		// the key was not taken over, so the late record is accepted
		other.Send(t, hold).WantReplayOf(t, first)
		if old := lateRelease.Wait(t).WantFresh(t, 201); bytes.Equal(old.Body, second.Body) {
			t.Errorf("stale owner's client got the successor's response, want its own")
		}
		other.Send(t, release).WantReplayOf(t, second)
		owner.Send(t, release).WantReplayOf(t, second)
		up.WantKeyExecutions(t, hold.Key, 1)
		up.WantKeyExecutions(t, release.Key, 2)
		owner.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="hold"}`: 1, `lost_leases_total{route="release"}`: 1})
	})
}

func TestLeaseSurvivesLostRenewalReplies(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		shim, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Defaults: "in_flight: reject", Routes: harness.OutcomeRoutes(harness.RenewedLease)})
		p.SendAndReplay(t, harness.Request{Target: "/hold", Key: harness.NewKey()}, 201)
		req := harness.Request{Target: "/release", Key: harness.NewKey(), Body: "x"}
		d, g := harness.StartInFlight(t, p, up, req)
		for range 3 {
			harness.Receive(t, "dropped renewal reply", harness.LoseSwapReply(shim, false))
			const renewals = `store_duration_seconds_count{op="renew"}`
			// wait for a successful renewal to avoid dropping two replies in a row
			p.AwaitMetricAtLeast(t, renewals, p.Metric(t, "idemproxy_"+renewals)+1)
			direct.Send(t, req).WantRejected(t, 409, "in_progress")
		}
		g.Open()
		first := d.Wait(t).WantFresh(t, 201)
		direct.SendUntilFinal(t, req).WantReplayOf(t, first)
		up.WantKeyExecutions(t, req.Key, 1)
		p.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="release"}`: 0})
	})
}
