package reconcile

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

var shortLease = fmt.Sprintf("lease: %v", harness.ShortLease)

func TestRetriesReconcileAfterKill(t *testing.T) {
	harness.ForEachPersistentStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, route(lookupByQuery, shortLease))
		ran, lost, gate := s.newPayment(), s.newPayment(), harness.NewGate(t)
		ran.onPost(ran.execute(harness.Gated(gate, harness.Created)))
		lost.onPost(harness.Gated(gate, harness.DropConnection()))
		for _, pay := range []*payment{ran, lost} {
			p.SendAsync(pay.Request)
			gate.AwaitArrival(t)
			pay.onPost(pay.execute(harness.Created))
		}
		p.Kill()
		p.Relaunch()

		ran.wantRecovered(t, ran.retryPastConflict(t, p))
		wantHeld(t, lost.retry(t, p), true)
		lost.wantOnlyOriginal(t)
	})
}

// The slower instance replays the record of the faster one, whatever its own lookup returns.
func TestConcurrentRetriesGetSameResponse(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
		s, slow := start(t, store, route(lookupByQuery))
		fast := s.startProxy(t, store, route(lookupByQuery))
		pay := s.newPayment().loseResponse(t, slow)
		finish := pay.retrySlowly(t, slow, harness.Text(200, `{"data":{"state":"shipped","ref":"`+pay.ref+`"}}`))
		pay.wantRecovered(t, fast.Send(t, pay.Request))
		pay.wantRecovered(t, finish())
	})
}

func TestWaitingDuplicatesWaitForTheLookup(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "in_flight: wait, in_flight_wait: 60s"))
	pay := s.newPayment()
	pay.onPost(pay.execute(harness.Text(504, "")))
	p.Send(t, pay.Request).WantFresh(t, 504)
	finish := pay.retrySlowly(t, p, pay.list)
	duplicates := []harness.Pending{p.SendAsync(pay.Request), p.SendAsync(pay.Request)}
	p.AwaitInFlight(t, 3)
	pay.wantRecovered(t, finish())
	for _, duplicate := range duplicates {
		pay.wantRecovered(t, duplicate.Wait(t))
	}
	pay.wantLookups(t, 1)
}

func TestOperatorResolvesKeyDuringLookup(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, route(lookupByQuery))
		pay := s.newPayment().loseResponse(t, p)
		finish := pay.retrySlowly(t, p, pay.list)
		resolve := fmt.Sprintf(`{"keys": [{"key_hash": %q}], "response": {"status": 202}}`, pay.hash)
		harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/api/keys/resolve", resolve), 200, "")
		for _, res := range []*harness.Response{finish(), p.Send(t, pay.Request)} {
			if res.Status != 202 {
				t.Errorf("want the operator's response; the response:\n%s", res)
			}
		}
		pay.wantExecutions(t, 1)
	})
}

func TestOldHolderCompletesDuringLookup(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
		s, holder := start(t, store, route(lookupByQuery, shortLease, "response_timeout: 5m"))
		other := s.startProxy(t, store, route(lookupByQuery))
		pay, gate := s.newPayment(), harness.NewGate(t)
		pay.onPost(pay.execute(harness.Gated(gate, harness.Created)))
		pending := holder.SendAsync(pay.Request)
		gate.AwaitArrival(t)
		resume := holder.Suspend()
		awaitUnknown(t, other)
		gate.Open()

		finish := pay.retrySlowly(t, other, pay.list)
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

// A retry that has already seen the unknown outcome is a known duplicate, and must not pass
// through.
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

// The holder freezes while its TLS or HTTP/2 handshake hangs. By the time it has a connection, a
// retry has been executed.
func TestHolderChecksLeaseBeforeFirstByte(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"https", "h2c"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			store, routes := harness.RedisStore(t), "  - {name: payments, path: /pay, response_timeout: 5m, "+shortLease+"}"
			s, other := start(t, store, routes)
			var protocols http.Protocols
			protocols.SetHTTP1(true)
			protocols.SetUnencryptedHTTP2(true)
			l, settings := harness.Listen(t), ""
			if scheme == "https" {
				ca := harness.NewCA(t)
				cert, err := tls.LoadX509KeyPair(ca.Issue("upstream", "upstream"))
				if err != nil {
					t.Fatal(err)
				}
				l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{cert}})
				settings = fmt.Sprintf("tls: {ca_file: %q}", ca.File)
			}
			harness.ServeUpstream(t, l, &protocols, s.handle)
			shim := testenv.StartShim(t, l.Addr().String())
			holder := harness.Start(t, harness.Config{Store: store, UpstreamURL: scheme + "://" + shim.Addr(), OutageTimeout: "4m", Upstream: settings, Routes: routes})

			shim.Pause()
			pay := s.newPayment()
			pending := holder.SendAsync(pay.Request)
			// A renewal shows that the holder has received the reply to its claim, and is
			// connecting.
			holder.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
			resume := holder.Suspend()
			harness.DecodeControl[harness.Object](t, other.ResolveNotExecuted(t, awaitUnknown(t, other), ""), 200, "")
			first := other.Send(t, pay.Request).WantFresh(t, 201)
			shim.Resume()
			resume()
			pending.Wait(t).WantRejected(t, 503, "store_unavailable")
			holder.Send(t, pay.Request).WantReplayOf(t, first)
			pay.wantExecutions(t, 1)
		})
	}
}

func TestRedirectHopIsReconciled(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment()
	pay.onPost(withHeader("Location", "/pay?v=2", harness.Text(307, "")))
	p.Send(t, pay.Request).WantFresh(t, 307)
	pay.Target = "/pay?v=2"
	first := pay.wantRecovered(t, pay.loseResponse(t, p).retryPastConflict(t, p))
	p.Send(t, pay.Request).WantReplayOf(t, first)
	pay.Target = "/pay"
	if root := p.Send(t, pay.Request); root.Status != 307 {
		t.Errorf("want the recorded redirect; the response:\n%s", root)
	}
	pay.wantExecutions(t, 1)
}

func TestFingerprintKeyIsReconciled(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "missing_header: derive, key_from: [{fingerprint: 2m}], fingerprint: {cookies: [session]}"))
	pay := s.newPayment("Cookie: session=a")
	pay.Key = ""
	first := pay.wantRecovered(t, pay.loseResponse(t, p).retry(t, p))
	p.Send(t, pay.Request).WantReplayOf(t, first)
	pay.wantExecutions(t, 1)
}
