package reconcile

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func TestAbsentOperationExecutesAfterReleaseAfter(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, releasingRoute(lookupByQuery))
		s.verifyLookup(t, p)
		began := time.Now()
		pay := s.newPayment().loseRequest(t, p)
		first := pay.retryPastConflict(t, p).WantFresh(t, 201)
		if elapsed := time.Since(began); elapsed < releaseAfter || first.Get(reconciled) != "" {
			t.Errorf("want an ordinary response, no sooner than release_after; after %v:\n%s", elapsed, first)
		}
		p.Send(t, pay.Request).WantReplayOf(t, first)
		pay.wantExecutions(t, 1)
		p.AwaitMetrics(t, map[string]float64{reconciliations("executed"): 1})
		p.AwaitLog(t, `"reconcile":"executed"`, pay.hash)
	})
}

func TestAbsentKeepsHoldingUntilItemAppears(t *testing.T) {
	t.Parallel()
	for name, setting := range map[string]string{"without release_after": "", "before release_after": ", release_after: 1h"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, p := start(t, harness.MemoryStore(), route(lookupByQuery+setting))
			s.verifyLookup(t, p)
			pay := s.newPayment().loseResponse(t, p)
			pay.onLookup(emptyList) // a replica that lags
			wantHeld(t, pay.retry(t, p), true)
			p.AwaitMetrics(t, map[string]float64{reconciliations("absent"): 1})
			pay.onLookup(pay.list)
			pay.wantRecovered(t, pay.retry(t, p))
		})
	}
}

func TestLookupMustStartAfterReleaseAfter(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	s.verifyLookup(t, p)
	began := time.Now()
	pay := s.newPayment().loseRequest(t, p)
	finish := pay.retrySlowly(t, p, emptyList)
	if time.Since(began) >= releaseAfter {
		t.Skip("the machine is too slow to start a lookup before release_after")
	}
	pay.executions.Add(1) // the original request leaves a queue, after the lookup has read the database
	outliveReleaseAfter()
	wantHeld(t, finish(), true)
	pay.wantRecovered(t, pay.retryPastConflict(t, p))
}

func TestNotFoundStatus(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery+", not_found_status: 404"))
	s.verifyLookup(t, p)
	missing, gone := s.newPayment().loseRequest(t, p), s.newPayment().loseResponse(t, p)
	missing.onLookup(harness.Text(404, "no such payment"))
	gone.onLookup(harness.Text(410, ""))
	outliveReleaseAfter()
	p.SendAndReplay(t, missing.Request, 201)
	wantHeld(t, p.Send(t, gone.Request), true)
	missing.wantExecutions(t, 1)
	gone.wantExecutions(t, 1)
}

// Each attempt gets the full release_after, because the second one may be queued just like the first.
func TestSecondUnknownOutcomeRestartsReleaseAfter(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	s.verifyLookup(t, p)
	pay := s.newPayment().loseRequest(t, p)
	outliveReleaseAfter()
	began := time.Now()
	pay.loseRequest(t, p).retryPastConflict(t, p).WantFresh(t, 201)
	if elapsed := time.Since(began); elapsed < releaseAfter {
		t.Errorf("the third attempt was executed %v after the second", elapsed)
	}
	pay.wantExecutions(t, 1)
}

// Many APIs treat an expired token as anonymous when reading, and reject it only when writing.
func TestRejectedRetryDoesNotFreeKey(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	s.verifyLookup(t, p)
	pay := s.newPayment("Cookie: session=old").loseResponse(t, p)
	pay.onLookup(emptyList)
	pay.onPost(harness.Text(401, ""))
	pay.retryPastConflict(t, p).WantFresh(t, 401)

	pay.Header[0] = "Cookie: session=new"
	pay.onLookup(pay.list)
	pay.onPost(pay.execute(harness.Created))
	pay.wantRecovered(t, pay.retryPastConflict(t, p))
}

func TestReleasedRetryCanBeRepeated(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	s.verifyLookup(t, p)
	pay := s.newPayment().loseRequest(t, p)
	pay.onPost(harness.Text(429, ""))
	pay.retryPastConflict(t, p).WantFresh(t, 429)
	pay.onPost(pay.execute(harness.Created))
	pay.retry(t, p).WantFresh(t, 201) // without waiting for release_after again
	pay.wantExecutions(t, 1)
}

func hasReconcileCondition(t *testing.T, p *harness.ControlledProxy) bool {
	t.Helper()
	return strings.Contains(strings.Join(strings.Fields(string(p.Call(t, "GET", "/api/status", "").Body)), ""), `"code":"reconcile"`)
}

func TestMistypedFilterNeverExecutesAgain(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	s.verifyLookup(t, p) // this marker must not vouch for other settings
	reload(t, p, releasingRoute(strings.Replace(lookupByQuery, "?ref=", "?rev=", 1)))
	pay := s.newPayment().loseResponse(t, p)
	outliveReleaseAfter()
	wantHeld(t, pay.retry(t, p), true)
	p.AwaitMetrics(t, map[string]float64{reconciliations("unverified"): 1})

	p.Send(t, s.newPayment().Request).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{checks("absent"): 1})
	wantHeld(t, pay.retry(t, p), true)
	if !hasReconcileCondition(t, p) || p.Probe("/readyz") != 200 {
		t.Error("want a ready instance with the health condition reconcile")
	}

	reload(t, p, releasingRoute(lookupByQuery))
	pay.wantRecovered(t, pay.retryPastConflict(t, p))
	if hasReconcileCondition(t, p) {
		t.Error("the health condition outlived the mistyped filter")
	}
}

// One instance stores the marker, a second one checks again, and a third one relies on the result.
func TestMarkerIsSharedBetweenInstances(t *testing.T) {
	t.Parallel()
	for result, answer := range map[string]harness.Handler{"absent": emptyList, "inconclusive": harness.Text(500, "")} {
		t.Run(result, func(t *testing.T) {
			harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
				routes := releasingRoute(lookupByQuery)
				s, first := start(t, store, routes)
				second, third := s.startProxy(t, store, routes), s.startProxy(t, store, routes)
				s.verifyLookup(t, first)
				pay, checked := s.newPayment().loseRequest(t, third), s.newPayment()
				checked.onLookup(answer)
				second.Send(t, checked.Request).WantFresh(t, 201)
				second.AwaitMetrics(t, map[string]float64{checks(result): 1}) // takes longer than release_after
				if got := hasReconcileCondition(t, second); got != (result == "absent") {
					t.Errorf("health condition raised: %v", got)
				}
				if result == "absent" {
					wantHeld(t, pay.retry(t, third), true)
					third.AwaitMetrics(t, map[string]float64{reconciliations("unverified"): 1})
					s.verifyLookup(t, third)
				}
				pay.retryPastConflict(t, third).WantFresh(t, 201)
				pay.wantExecutions(t, 1)
			})
		})
	}
}

func TestCheckFollowsFirstSuccessAndWaitsForItem(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), releasingRoute(lookupByQuery))
	declined, first, second := s.newPayment(), s.newPayment(), s.newPayment()
	declined.onPost(harness.Text(402, ""))
	first.onLookup(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		first.onLookup(first.list)
		emptyList(w, r)
	})
	p.Send(t, declined.Request).WantFresh(t, 402)
	p.Send(t, first.Request).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{checks("found"): 1})
	p.SendAndReplay(t, second.Request, 201)
	p.Stop()
	declined.wantLookups(t, 0)
	first.wantLookups(t, 2)
	second.wantLookups(t, 0)
}
