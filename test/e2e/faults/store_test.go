package faults

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// The reply to a claim is lost after it was applied. It is recognised when it is repeated:
// the client does not meet itself.
func TestFaultTheReplyOfAClaimIsLost(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(30 * time.Second)})
		for _, target := range []string{"/hold", "/release"} {
			p.SendAndReplay(t, harness.Request{Target: target, Key: harness.NewKey()}, 201)
			req := harness.Request{Target: target, Key: harness.NewKey(), Body: "x"}
			lost := harness.LoseSwapReply(k, false)
			first := p.Send(t, req).WantFresh(t, 201)
			harness.Receive(t, "loss of the reply", lost)
			up.WantKeyExecutions(t, req.Key, 1)
			direct.Send(t, req).WantReplayOf(t, first)
			p.Send(t, req).WantReplayOf(t, first)
			up.WantKeyExecutions(t, req.Key, 1)
		}
		p.AwaitMetrics(t, map[string]float64{`store_failures_total{op="claim"}`: 0})
	})
}

// The reply to a claim never comes. The client is refused in time, nothing is sent, and
// the key is not held for a lease: the claim is taken back.
func TestFaultTheReplyOfAClaimNeverComes(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		lost := harness.LoseSwapReply(k, true)
		p.Send(t, req).WantRejected(t, 503, "store_unavailable")
		harness.Receive(t, "loss of the reply", lost)
		up.WantKeyExecutions(t, req.Key, 0)
		first := direct.SendUntilFinal(t, req).WantFresh(t, 201)
		p.Send(t, req).WantReplayOf(t, first)
		up.WantKeyExecutions(t, req.Key, 1)
		p.AwaitMetrics(t, map[string]float64{`store_failures_total{op="claim"}`: 1})
	})
}

// The reply to a completion is lost, with its connection or in silence. The completion
// counts, and is recognised when it is repeated.
func TestFaultTheReplyOfACompletionIsLost(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		done := map[*harness.Response]harness.Request{}
		for _, stall := range []bool{false, true} {
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			d, g := harness.StartInFlight(t, p, up, req)
			lost := harness.LoseSwapReply(k, stall)
			g.Open()
			harness.Receive(t, "loss of the reply", lost)
			first := d.Wait(t).WantFresh(t, 201)
			direct.Send(t, req).WantReplayOf(t, first)
			p.Send(t, req).WantReplayOf(t, first)
			done[first] = req
		}
		p.AwaitMetrics(t, map[string]float64{
			`unknown_outcomes_total{cause="store",route="payments"}`: 0,
			`lost_leases_total{route="payments"}`:                    0,
		})
		p.Stop() // nothing is repeated after that
		for first, req := range done {
			direct.Send(t, req).WantReplayOf(t, first)
			up.WantKeyExecutions(t, req.Key, 1)
		}
	})
}

// The same for the two other ends of a claim: unknown, and released.
func TestFaultTheReplyOfAnotherEndIsLost(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(30 * time.Second)})
		p.SendAndReplay(t, harness.Request{Target: "/hold", Key: harness.NewKey()}, 201)
		successors := map[*harness.Response]harness.Request{}
		for _, stall := range []bool{false, true} {
			for _, target := range []string{"/hold", "/release"} {
				g := harness.NewGate(t)
				up.SetHandler(harness.RawGated(g, harness.RawResponse("")))
				req := harness.Request{Target: target, Key: harness.NewKey(), Body: "x"}
				running := p.SendAsync(req)
				g.AwaitArrival(t)
				lost := harness.LoseSwapReply(k, stall)
				g.Open()
				harness.Receive(t, "loss of the reply", lost)
				running.Wait(t).WantRejected(t, 502, "upstream_failed")
				up.SetHandler(harness.RawCreated)
				if target == "/hold" {
					direct.Send(t, req).WantRejected(t, 409, "outcome_unknown")
					up.WantKeyExecutions(t, req.Key, 1)
				} else {
					successors[direct.Send(t, req).WantFresh(t, 201)] = req
				}
			}
		}
		p.Stop() // nothing is repeated after that
		for first, req := range successors {
			direct.Send(t, req).WantReplayOf(t, first) // the repeated release freed nobody else's
			up.WantKeyExecutions(t, req.Key, 2)
		}
	})
}

// The store accepts connections and never responds, for longer than a lease. Clients are
// refused in time and nothing is sent. When it goes on, it applies what it was sent in
// that time; no key is stuck by that.
// With a pool of one connection all but one wait for that.
func TestFaultTheStoreAcceptsAndNeverResponds(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, pool := range []string{"many connections", map[string]string{"redis": "pool_size: 1", "postgres": "max_conns: 1"}[s.Kind]} {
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

func neverResponds(t *testing.T, s harness.Store, more ...string) {
	t.Helper()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}, more...)
	p.SendUntilFinal(t, harness.Request{Target: "/hold", Key: harness.NewKey()}).WantFresh(t, 201)
	k.Pause()
	var reqs []harness.Request
	for i := range 40 {
		reqs = append(reqs, harness.Request{Target: []string{"/hold", "/release"}[i%2], Key: harness.NewKey(), Body: "x"})
	}
	for _, wave := range [][]harness.Request{reqs[:1], reqs[1:]} { // one alone, and many at once
		var all []harness.Pending
		for _, req := range wave {
			all = append(all, p.SendAsync(req))
		}
		for _, d := range all {
			d.Wait(t).WantRejected(t, 503, "store_unavailable")
		}
	}
	p.AwaitStoreOutage()
	p.AwaitMetricAtLeast(t, `store_failures_total{op="claim"}`, 40)
	for _, req := range reqs {
		up.WantKeyExecutions(t, req.Key, 0)
	}
	k.Resume()

	for _, req := range reqs {
		var first *harness.Response
		harness.Eventually(t, "free", func() bool {
			first = direct.Send(t, req)
			code := harness.ParseProblem(first).Code
			return code != "in_progress" && code != "outcome_unknown" // for a moment, until it is withdrawn
		})
		first.WantFresh(t, 201)
		up.WantKeyExecutions(t, req.Key, 1)
	}
	for _, req := range reqs {
		if res := p.SendUntilFinal(t, req); res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
			t.Errorf("the retry got\n%s", res)
		}
		up.WantKeyExecutions(t, req.Key, 1)
	}
	p.AwaitStore()
}

// The store is cut off again and again, at any moment. Nobody is executed twice.
func TestFaultTheConnectionsAreCutAgainAndAgain(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewRawUpstream(t, harness.RawCreated)
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, lease: 5m}`})
		firsts := map[string]*harness.Response{}
		reqs := make([]harness.Request, 60)
		for i := range reqs {
			reqs[i] = harness.Request{Key: harness.NewKey(), Body: fmt.Sprint("body ", i)}
			time.AfterFunc(time.Duration(i%20)*time.Millisecond, k.Cut)
			for _, d := range []harness.Pending{p.SendAsync(reqs[i]), p.SendAsync(reqs[i])} {
				switch res := d.Wait(t); {
				case res.Status == 201 && res.Get(harness.ReplayHeader) == "":
					if firsts[reqs[i].Key] != nil {
						t.Fatal("a second fresh response")
					}
					firsts[reqs[i].Key] = res
				case res.Status != 201 && res.Status != 409 && res.Status != 503:
					t.Fatalf("the client got\n%s", res)
				}
			}
		}
		for _, req := range reqs {
			res := direct.SendUntilFinal(t, req)
			if first := firsts[req.Key]; first != nil {
				res.WantReplayOf(t, first)
			} else if res.Status != 201 {
				t.Errorf("the retry got\n%s", res)
			}
			up.WantKeyExecutions(t, req.Key, 1)
		}
		p.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="store",route="payments"}`: 0})
	})
}

// A store that is full takes the record of a claim that it has, and no new claim.
func TestFaultAFullStoreTakesTheRecordOfAClaim(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", 8<<10)
	up, p := harness.StartWithRawUpstream(t, harness.Store{YAML: "type: memory, memory: {max_bytes: 64KiB}"}, harness.RawResponse(fmt.Sprintf("HTTP/1.1 201 Created\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(large), large)), harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantRejected(t, 503, "store_unavailable")
	p.Send(t, req).WantReplayOf(t, first)
	up.WantKeyExecutions(t, req.Key, 1)
}
