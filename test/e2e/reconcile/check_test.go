package reconcile

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func checks(route, result string) string {
	return fmt.Sprintf(`lookup_checks_total{result=%q,route=%q}`, result, route)
}

// routesNamed returns a reconciling route with done_if for each name, at the path /NAME.
func routesNamed(names ...string) (routes string) {
	for _, name := range names {
		routes += strings.Replace(route(lookupByQuery+", "+donePaid), "name: payments, path: /pay,", "name: "+name+", path: /"+name+",", 1)
	}
	return routes
}

// succeed makes a payment on the named route. The handler that answer returns serves its lookups.
func (s *service) succeed(t *testing.T, p *harness.ControlledProxy, route, ref string, answer func(*payment) harness.Handler) *payment {
	t.Helper()
	pay := s.newPayment().withReference(ref)
	pay.Target = "/" + route
	pay.onLookup(answer(pay))
	p.Send(t, pay.Request).WantFresh(t, 201)
	pay.wantExecutions(t, 1)
	return pay
}

// Each failed check takes ten seconds, so all cases share one run.
func TestAlarm(t *testing.T) {
	t.Parallel()
	truthful := func(pay *payment) harness.Handler { return pay.list }
	declined := func(pay *payment) harness.Handler { return pay.inState("declined") }
	failures := map[string]func(*payment) harness.Handler{ // by route and result
		"absent":       func(*payment) harness.Handler { return harness.Text(404, "") },
		"inconclusive": func(*payment) harness.Handler { return harness.Text(403, "") },
		"not_done":     declined,
	}
	s, p := start(t, harness.MemoryStore(), routesNamed("absent", "inconclusive", "not_done", "healthy"))
	status := func() string { return string(p.Call(t, "GET", "/api/status", "").Body) }
	s.succeed(t, p, "healthy", "declined", declined)
	for round := 1; round <= 5; round++ {
		wantNoText(t, status(), "the lookup of route")
		want := map[string]float64{checks("healthy", "not_done"): 1}
		for name, answer := range failures {
			s.succeed(t, p, name, fmt.Sprint("order-", round), answer)
			want[checks(name, name)], want[checks(name, "failing")] = float64(min(round, 4)), float64(round/5)
		}
		p.AwaitMetrics(t, want)
		s.succeed(t, p, "healthy", "declined", declined) // the customer tries the same card again
	}
	for name := range failures {
		wantText(t, status(), `"code":"reconcile"`, `route\"`+name+`\"failed`)
		p.AwaitLog(t, "lookup check failed", `"result":"`+name+`"`, `"reference":"order-5"`)
	}
	wantNoText(t, status(), `route \"healthy\"`)
	if p.Probe("/readyz") != 200 {
		t.Error("the health condition made the instance unready")
	}

	// A reload clears only the alarms of the lookups that it changes.
	reload(t, p, routesNamed("absent", "inconclusive", "healthy", "unrelated")+strings.Replace(routesNamed("not_done"), "status: 201", "status: 200", 1))
	wantText(t, status(), `route\"absent\"failed`, `route\"inconclusive\"failed`)
	wantNoText(t, status(), `route \"not_done\"`)

	s.succeed(t, p, "healthy", "paid", truthful)
	p.AwaitMetrics(t, map[string]float64{checks("healthy", "found"): 1, checks("healthy", "not_done"): 1})
	pay := s.newPayment() // the alarm does not stop recovery
	pay.Target = "/absent"
	pay.wantRecovered(t, pay.loseResponse(t, p).retry(t, p))
}

func TestAcceptedOperationMayStayPending(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery+", "+donePaid))
	pay := s.newPayment()
	pay.onPost(pay.execute(harness.Text(202, "")))
	pay.onLookup(pay.inState("pending"))
	p.Send(t, pay.Request).WantFresh(t, 202)
	p.AwaitMetrics(t, map[string]float64{checks("payments", "found"): 1})
	pay.wantExecutions(t, 1)
}

func TestCheckFollowsFirstSuccessAndWaitsForItem(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	declined, first, second := s.newPayment(), s.newPayment(), s.newPayment()
	declined.onPost(harness.Text(402, ""))
	first.onLookup(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		first.onLookup(first.list)
		emptyList(w, r)
	})
	p.Send(t, declined.Request).WantFresh(t, 402)
	p.Send(t, first.Request).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{checks("payments", "found"): 1})
	p.SendAndReplay(t, second.Request, 201)
	p.Stop()
	declined.wantLookups(t, 0)
	first.wantLookups(t, 2)
	second.wantLookups(t, 0)
}

// A failure has no item to find, so it must not test the lookup.
func TestMatchOfErrorIfIsNotLookedUp(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Text(200, `{"error": "declined"}`))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: payments, path: /pay, methods: [POST], reference: {json: /ref}, error_if: [{json: /error}],
     on_unknown_outcome: reconcile, reconcile: {url: "/pay?ref={reference}", match: /ref}}`})
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: `{"ref": "declined"}`}).WantFresh(t, 200)
	up.SetHandler(harness.Text(200, `{"ref": "paid"}`))
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: `{"ref": "paid"}`}).WantFresh(t, 200)
	p.AwaitMetrics(t, map[string]float64{checks("payments", "found"): 1})
	if lookup := up.Last(t); lookup.Target != "/pay?ref=paid" || len(up.Requests()) != 3 {
		t.Errorf("got %d requests, the last for %s, want only a lookup of the success", len(up.Requests()), lookup.Target)
	}
}
