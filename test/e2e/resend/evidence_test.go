package resend

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestRouteHoldsWithoutEvidence(t *testing.T) {
	t.Parallel()
	s := newService(t)
	p := s.startProxy(t, harness.MemoryStore(), route())
	unknown, failed := s.loseResponse(t, p, newPayment()), newPayment()
	first := s.sendWith(t, p, failed, harness.Text(400, "may have acted")).WantFresh(t, 400)
	wantUnknown(t, p.Send(t, unknown), false)

	// Later evidence says nothing about the service that received the first attempt.
	p.Send(t, newPayment()).WantFresh(t, 201)
	wantUnknown(t, p.Send(t, unknown), false)
	p.Send(t, failed).WantReplayOf(t, first)
	s.want(t, unknown, 1, 1)
}

func TestSuccessWithoutIDWithdrawsEvidence(t *testing.T) {
	t.Parallel()
	store := harness.RedisStore(t)
	s, a := start(t, store, route())
	b := s.startProxy(t, store, route())
	b.Send(t, newPayment()).WantFresh(t, 201)
	before := s.loseResponse(t, b, newPayment())

	rolledBack := newPayment()
	first := s.sendWith(t, a, rolledBack, harness.Created).WantFresh(t, 201)
	a.Send(t, rolledBack).WantReplayOf(t, first)
	wantUnknown(t, b.Send(t, before), false)

	// Some instances of the service still repeat the ID, which doesn't bring the evidence back.
	for _, p := range []*harness.Proxy{a, b} {
		p.Send(t, newPayment()).WantFresh(t, 201)
		after, failed := s.loseResponse(t, p, newPayment()), newPayment()
		wantUnknown(t, p.Send(t, after), false)
		first := s.sendWith(t, p, failed, harness.Text(400, "may have acted"))
		p.Send(t, failed).WantReplayOf(t, first)
		res, err := harness.RoundTrip(p.AdminAddr, harness.Request{Method: "GET", Target: "/readyz"})
		if err != nil || res.Status != 200 || !strings.Contains(string(res.Body), "without Idempotency-Operation") {
			t.Errorf("/readyz: got %v, %v; want 200 with the health condition", res, err)
		}
	}
	s.want(t, before, 1, 1)
	a.AwaitMetrics(t, map[string]float64{`missing_operation_ids_total{route="payments"}`: 1})
	a.AwaitLog(t, `"level":"error"`, "did not repeat the operation ID")
}

// A stranger must not be able to turn resending off with a request that never reaches the handler.
func TestLenientMatchKeepsEvidence(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route())
	unknown := s.loseResponse(t, p, newPayment())
	form := harness.FormRequest("/pay", "_method=GET")
	for _, req := range []harness.Request{
		{Method: "OPTIONS", Header: []string{"X-HTTP-Method-Override: POST"}},
		{Header: []string{"X-HTTP-Method-Override: GET"}},
		{Target: "/pay?_method=GET"},
		form,
		{Target: "/PAY"},
		{Target: "/pay/"},
		{Target: "/pay.json"},
		{Target: "//pay"},
		{Target: "/x/../pay"},
		{Target: "/pay;x"},
	} {
		req.Key = harness.NewKey()
		first := s.sendWith(t, p, req, harness.Text(200, "the home page")).WantFresh(t, 200)
		p.Send(t, req).WantReplayOf(t, first)
		if p.Metric(t, `idemproxy_missing_operation_ids_total{route="payments"}`) != 0 {
			t.Fatalf("%s %s with %q withdrew the evidence", req.Method, req.Target, req.Header)
		}
	}
	p.Send(t, unknown).WantFresh(t, 201)
	s.want(t, unknown, 2, 1)
}
