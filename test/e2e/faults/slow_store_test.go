package faults

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// startShim starts a shim in front of s that calls onRequest before it relays a request.
func startShim(t *testing.T, s harness.Store, onRequest func(request []byte)) *testenv.Shim {
	t.Helper()
	shim := testenv.NewShim(s.Addr)
	shim.OnRequest = func(request []byte) bool {
		onRequest(request)
		return true
	}
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shim.Close)
	return shim
}

// Once a claim has timed out, recorded keys are replayed without a write. A pass-through route
// would otherwise execute them again.
func TestReplaysContinueWhileWritesAreSlow(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		var slow atomic.Bool
		var held atomic.Int64
		writes := harness.NewGate(t)
		shim := startShim(t, s, func(request []byte) {
			if slow.Load() && harness.IsClaimSwap(request) {
				held.Add(1)
				writes.Wait()
			}
		})
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{
			Store: s.Via(shim.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, OutageTimeout: harness.Impatient,
			Routes: harness.PaymentsRoute + "\n  - {name: pass, path: /pass, on_store_failure: pass-through}",
		})
		recorded := map[*harness.Response]harness.Request{}
		for _, target := range []string{"/pay", "/pass"} {
			req := harness.Request{Target: target, Key: harness.NewKey()}
			recorded[p.SendAndReplay(t, req, 201)] = req
		}

		slow.Store(true)
		next := harness.Request{Key: harness.NewKey()}
		p.Send(t, next).WantRejected(t, 503, "store_unavailable")
		// A read that is sent together with the rollback would share its round trip, and time out
		// with it.
		harness.Eventually(t, "rolling back", func() bool { return held.Load() >= 2 })
		for range 10 {
			for first, req := range recorded {
				p.Send(t, req).WantReplayOf(t, first)
			}
		}
		writes.Open()
		p.SendUntilFinal(t, next).WantFresh(t, 201)
		up.WantExecutions(t, 3)
	})
}

func TestInstanceWithDistantStoreBecomesReady(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		probe := harness.NewGate(t)
		shim := startShim(t, s, func(request []byte) {
			if bytes.Contains(request, []byte(".probe.")) {
				probe.Wait()
			}
		})
		shim.DelayReplies(250 * time.Millisecond)
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: s.Via(shim.Addr(), time.Hour), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
		probe.AwaitArrival(t)
		if status := p.Probe("/readyz"); status != 503 {
			t.Errorf("got status %d from /readyz during the first probe, want 503", status)
		}
		probe.Open()
		p.AwaitStore()
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		up.WantExecutions(t, 1)
	})
}

// A partition begins just after the store has applied a claim, and outlasts the lease. A retry is
// told to give up, so the operator needs the log to find the operation.
func TestRollbackAfterPartitionIsLogged(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, packets := range []string{"lost", "delayed"} {
			t.Run(packets, func(t *testing.T) {
				t.Parallel()
				up := harness.NewUpstream(t, harness.Created)
				routes := `  - {name: payments, path: /pay, reference: {header: X-Order}, lease: ` + harness.RenewedLease.String() + `}`
				shim, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: routes})
				p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Header: []string{"X-Order: order-1"}}, 201)
				req := harness.Request{Key: harness.NewKey(), Header: []string{"X-Order: order-2"}, Body: "x"}
				claimed := harness.LoseSwapReply(shim, true)
				first := p.SendAsync(req)
				harness.Receive(t, "dropped reply", claimed)
				shim.Pause()
				first.Wait(t).WantRejected(t, 503, "store_unavailable")
				hash := direct.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown").KeyHash
				up.WantBodyExecutions(t, "x", 0)

				if packets == "lost" {
					shim.Cut()
				}
				shim.Resume()
				p.AwaitLog(t, "key released after its lease had expired", `"reference":"order-2"`, hash)
				retry := direct.Send(t, req).WantFresh(t, 201)
				p.SendUntilFinal(t, req).WantReplayOf(t, retry)
				up.WantBodyExecutions(t, "x", 1)
			})
		}
	})
}

func TestSlowRedisLosesNothing(t *testing.T) {
	t.Parallel()
	shim := testenv.StartShim(t, testenv.StartRedis(t).Addr())
	harness.SlowStore{
		Store: harness.RedisStoreAt(shim.Addr(), time.Second), SetDelay: shim.DelayReplies,
		Keys: 160, Arrival: 2 * time.Second, Duration: 14 * time.Second, Lease: 8 * time.Second,
	}.Run(t)
}
