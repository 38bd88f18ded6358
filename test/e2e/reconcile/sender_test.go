package reconcile

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

// as returns the payment's request with the session cookie of another user.
func (pay *payment) as(user string) harness.Request {
	req := pay.Request
	req.Header = []string{"Cookie: sessionid=" + user, req.Header[len(req.Header)-1]}
	return req
}

func TestGuessableKeyIsLookedUpOnlyForItsSender(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment("Cookie: sessionid=ann")
	pay.Key = "order-1001"
	live := pay.Request
	live.Host = "live.example"
	strangers := []harness.Request{pay.as("bob"), live}

	pay.loseResponse(t, p)
	for _, req := range strangers {
		p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	}
	pay.wantLookups(t, 0)

	if res := p.Send(t, pay.Request); res.Get(reconciled) != "true" {
		t.Errorf("got\n%s\nwant a reconciled response", res)
	}
	for _, req := range strangers {
		p.Send(t, req).WantRejected(t, 409, "replay_scope")
	}
	pay.wantOnlyOriginal(t)
}

// The lookup uses the retry's login, so its result is not for other guests.
func TestLookupBindsGuestKeyToItsLogin(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment()
	pay.Key = "order-1001"
	pay.loseResponse(t, p)
	if res := p.Send(t, pay.as("ann")); res.Get(reconciled) != "true" {
		t.Errorf("got\n%s\nwant a reconciled response", res)
	}
	p.Send(t, pay.Request).WantRejected(t, 409, "replay_scope")
	pay.wantOnlyOriginal(t)
}
