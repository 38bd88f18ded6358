package reconcile

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

var shortLease = fmt.Sprintf("lease: %v", harness.ShortLease)

func TestRetriesReconcileAfterKill(t *testing.T) {
	harness.ForEachPersistentStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, releasingRoute(lookupByQuery, shortLease))
		s.verifyLookup(t, p)
		ran, lost, gate := s.newPayment(), s.newPayment(), harness.NewGate(t)
		ran.onPost(ran.execute(harness.Gated(gate, harness.Created)))
		lost.onPost(harness.Gated(gate, harness.DropConnection()))
		began := time.Now()
		for _, pay := range []*payment{ran, lost} {
			p.SendAsync(pay.Request)
			gate.AwaitArrival(t)
			pay.onPost(pay.execute(harness.Created))
		}
		p.Kill()
		killedInFlight := time.Since(began) < releaseAfter // otherwise, the response timeout came first
		p.Relaunch()

		ran.wantRecovered(t, ran.retryPastConflict(t, p))
		lost.retryPastConflict(t, p).WantFresh(t, 201)
		lost.wantExecutions(t, 1)
		if elapsed := time.Since(began); killedInFlight && elapsed < harness.ShortLease+releaseAfter {
			t.Errorf("executed after %v, but release_after starts only when the lease expires", elapsed)
		}
	})
}

// Both instances get an empty list. The slower one must not execute, whatever became of the other's attempt.
func TestConcurrentRetriesExecuteOnce(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
		s, slow := start(t, store, releasingRoute(lookupByQuery))
		fast := s.startProxy(t, store, releasingRoute(lookupByQuery))
		s.verifyLookup(t, slow)
		completed, running, unknown := s.newPayment().loseRequest(t, slow), s.newPayment().loseRequest(t, slow), s.newPayment().loseRequest(t, slow)
		outliveReleaseAfter()

		finish := completed.retrySlowly(t, slow, emptyList)
		first := fast.Send(t, completed.Request).WantFresh(t, 201)
		finish().WantReplayOf(t, first)
		completed.wantExecutions(t, 1)

		finish = unknown.retrySlowly(t, slow, emptyList)
		unknown.loseResponse(t, fast)
		wantHeld(t, finish(), true)
		unknown.wantRecovered(t, unknown.retryPastConflict(t, slow))

		gate := harness.NewGate(t)
		running.onPost(running.execute(harness.Gated(gate, harness.Created)))
		finish = running.retrySlowly(t, slow, emptyList)
		pending := fast.SendAsync(running.Request)
		gate.AwaitArrival(t)
		finish().WantRejected(t, 409, "in_progress")
		gate.Open()
		pending.Wait(t).WantFresh(t, 201)
		running.wantExecutions(t, 1)
	})
}

func TestOperatorResolvesKeyDuringLookup(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, releasingRoute(lookupByQuery))
		s.verifyLookup(t, p)
		found, absent := s.newPayment().loseResponse(t, p), s.newPayment().loseResponse(t, p)
		outliveReleaseAfter()
		for pay, answer := range map[*payment]harness.Handler{found: found.list, absent: emptyList} {
			finish := pay.retrySlowly(t, p, answer)
			resolve := fmt.Sprintf(`{"keys": [{"key_hash": %q}], "response": {"status": 202}}`, pay.hash)
			harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/api/keys/resolve", resolve), 200, "")
			for _, res := range []*harness.Response{finish(), p.Send(t, pay.Request)} {
				if res.Status != 202 {
					t.Errorf("want the operator's response; the response:\n%s", res)
				}
			}
			pay.wantExecutions(t, 1)
		}
	})
}

func TestOldHolderCompletesDuringLookup(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
		s, holder := start(t, store, route(lookupByQuery, shortLease, "response_timeout: 5m"))
		other := s.startProxy(t, store, releasingRoute(lookupByQuery))
		s.verifyLookup(t, other)
		pay, gate := s.newPayment(), harness.NewGate(t)
		pay.onPost(pay.execute(harness.Gated(gate, harness.Created)))
		pending := holder.SendAsync(pay.Request)
		gate.AwaitArrival(t)
		resume := holder.Suspend()
		awaitUnknown(t, other)
		gate.Open()
		outliveReleaseAfter()

		finish := pay.retrySlowly(t, other, emptyList)
		resume()
		first := pending.Wait(t).WantFresh(t, 201)
		finish().WantReplayOf(t, first)
		pay.wantExecutions(t, 1)
	})
}

func awaitUnknown(t *testing.T, p *harness.ControlledProxy) harness.KeyInfo {
	t.Helper()
	var keys []harness.KeyInfo
	harness.Eventually(t, "an unknown outcome", func() bool {
		keys = p.ListKeys(t, "state=unknown")
		return len(keys) > 0
	})
	return keys[0]
}

// A retry that has already seen the unknown outcome is a known duplicate, and must not pass through.
func TestStoreFailsDuringLookup(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
		shim := testenv.StartShim(t, store.Addr)
		s, p := start(t, store.Via(shim.Addr(), harness.StoreTimeout), route(lookupByQuery, "on_store_failure: pass-through"))
		pay := s.newPayment().loseResponse(t, p)
		finish := pay.retrySlowly(t, p, pay.list)
		shim.Close()
		pay.wantRecovered(t, finish())
		p.AwaitLog(t, "recovered response not stored", pay.hash)
	})
}

func TestTakeoverInDoubtDoesNotPassThrough(t *testing.T) {
	t.Parallel()
	store := harness.RedisStore(t)
	shim := testenv.StartShim(t, store.Addr)
	s, p := start(t, store.Via(shim.Addr(), harness.StoreTimeout), releasingRoute(lookupByQuery, shortLease, "on_store_failure: pass-through"))
	s.verifyLookup(t, p)
	pay := s.newPayment().loseRequest(t, p)
	outliveReleaseAfter()
	finish := pay.retrySlowly(t, p, emptyList)
	shim.LoseReplies(pay.ref, 100) // only the new claim contains the reference
	res := finish()
	shim.LoseReplies(pay.ref, 0)
	wantHeld(t, res, true)
	pay.wantExecutions(t, 0)
	pay.retryPastConflict(t, p).WantFresh(t, 201)
	pay.wantExecutions(t, 1)
}

// The holder freezes while it connects. By the time it has a connection, a retry has been executed.
func TestHolderChecksLeaseBeforeFirstByte(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"http", "h2c"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			store, routes := harness.RedisStore(t), "  - {name: payments, path: /pay, response_timeout: 5m, "+shortLease+"}"
			s, other := start(t, store, routes)
			var protocols http.Protocols
			protocols.SetHTTP1(true)
			protocols.SetUnencryptedHTTP2(true)
			l := harness.Listen(t)
			harness.ServeUpstream(t, l, &protocols, s.handle)
			shim := testenv.NewShim(testenv.FreeAddr(), l.Addr().String())
			t.Cleanup(shim.Close)
			holder := harness.Start(t, harness.Config{Store: store, UpstreamURL: scheme + "://" + shim.Addr(), Upstream: "connect_timeout: 4m", Routes: routes})

			pay := s.newPayment()
			pending := holder.SendAsync(pay.Request)
			harness.Eventually(t, "a claim", func() bool { return len(other.ListKeys(t, "route=payments")) > 0 })
			resume := holder.Suspend()
			harness.DecodeControl[harness.Object](t, other.ResolveNotExecuted(t, awaitUnknown(t, other), ""), 200, "")
			first := other.Send(t, pay.Request).WantFresh(t, 201)
			if err := shim.Listen(); err != nil {
				t.Fatal(err)
			}
			resume()
			pending.Wait(t).WantRejected(t, 503, "store_unavailable")
			holder.Send(t, pay.Request).WantReplayOf(t, first)
			pay.wantExecutions(t, 1)
		})
	}
}

func TestRedirectHopIsReconciled(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	s.verifyLookup(t, p)
	ran, lost := s.newPayment(), s.newPayment()
	for _, pay := range []*payment{ran, lost} {
		pay.onPost(withHeader("Location", "/pay?v=2", harness.Text(307, "")))
		p.Send(t, pay.Request).WantFresh(t, 307)
		pay.Target = "/pay?v=2"
	}
	ran.loseResponse(t, p)
	lost.loseRequest(t, p)
	for pay, res := range map[*payment]*harness.Response{ran: ran.wantRecovered(t, ran.retryPastConflict(t, p)), lost: lost.retryPastConflict(t, p).WantFresh(t, 201)} {
		p.Send(t, pay.Request).WantReplayOf(t, res)
		pay.Target = "/pay"
		if root := p.Send(t, pay.Request); root.Status != 307 {
			t.Errorf("want the recorded redirect; the response:\n%s", root)
		}
		pay.wantExecutions(t, 1)
	}
}

// The hold time of a fingerprint key differs from the route's ttl, which must not distort its age.
func TestFingerprintKeyIsReconciled(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery, "missing_header: derive, key_from: [{fingerprint: 2m}], fingerprint: {cookies: [session]}"))
	s.verifyLookup(t, p)
	ran, lost := s.newPayment("Cookie: session=a"), s.newPayment("Cookie: session=b")
	ran.Key, lost.Key = "", ""
	first := ran.wantRecovered(t, ran.loseResponse(t, p).retry(t, p))
	began := time.Now()
	lost.loseRequest(t, p).retryPastConflict(t, p).WantFresh(t, 201)
	if elapsed := time.Since(began); elapsed < releaseAfter {
		t.Errorf("executed after %v, before release_after", elapsed)
	}
	p.Send(t, ran.Request).WantReplayOf(t, first)
	ran.wantExecutions(t, 1)
	lost.wantExecutions(t, 1)
}
