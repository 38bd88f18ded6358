package smoke

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// The tests in this file check each file in configs/like against the documented behavior of the
// system that it imitates. The comments in each file list the differences.

// wantSimpleMessage checks that r has the given status and a JSON body with a non-empty error
// field.
func wantSimpleMessage(t *testing.T, r *harness.Response, status int) {
	t.Helper()
	var body struct{ Error string }
	if err := json.Unmarshal(r.Body, &body); err != nil || r.Status != status || body.Error == "" || r.Get("Content-Type") != "application/json" {
		t.Fatalf("got\n%s\nwant a %d in the simple format (decoding error: %v)", r, status, err)
	}
	r.WantNoSecrets(t)
}

func TestActorTSConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartFile(t, "configs/like/actor-ts.yaml", up, "REDIS_URL="+harness.SharedRedis(t).URL)
	pay := func(key, target, body string, header ...string) harness.Request {
		return harness.Request{Target: "/api/payments" + target, Key: key, Body: body, Header: header}
	}

	// The response is replayed regardless of its status.
	p.SendAndReplay(t, pay(harness.NewKey(), "", "100"), 201)
	for _, status := range []int{400, 401, 429, 500, 503} {
		up.SetHandler(harness.Text(status, "failed"))
		p.SendAndReplay(t, pay(harness.NewKey(), "", "100"), status)
	}
	up.SetHandler(harness.Created)
	up.WantExecutions(t, 6)

	// The fingerprint covers the method, path, canonical query, and body.
	k := harness.NewKey()
	first := p.Send(t, pay(k, "?a=1&b=2&tag=a&tag=b", "x")).WantFresh(t, 201)
	p.Send(t, pay(k, "?b=2&tag=a&a=1&tag=b", "x")).WantReplayOf(t, first)
	wantSimpleMessage(t, p.Send(t, pay(k, "?a=1&b=2&tag=b&tag=a", "x")), 422)
	wantSimpleMessage(t, p.Send(t, pay(k, "?a=9999&b=2&tag=a&tag=b", "x")), 422)
	wantSimpleMessage(t, p.Send(t, pay(k, "?a=1&b=2&tag=a&tag=b", "y")), 422)
	up.WantExecutions(t, 7)

	// The key and the identity are validated. Rejections don't echo either value.
	wantSimpleMessage(t, p.Send(t, pay("", "", "x")), 400)
	wantSimpleMessage(t, p.Send(t, pay(strings.Repeat("k", 256), "", "x")), 400)
	wantSimpleMessage(t, p.Send(t, pay("spaced out key", "", "x")), 400)
	wantSimpleMessage(t, p.Send(t, pay(harness.NewKey(), "", "x", "X-Account: "+strings.Repeat("a", 256))), 400)
	p.Send(t, pay(strings.Repeat("k", 255-len(k))+k, "", "x", "X-Account: "+strings.Repeat("a", 255))).WantFresh(t, 201)
	up.WantExecutions(t, 8)

	// A client never gets another client's response.
	k = harness.NewKey()
	p.SendAndReplay(t, pay(k, "", "x", "X-Account: a"), 201)
	p.SendAndReplay(t, pay(k, "", "x", "X-Account: b"), 201)
	p.SendAndReplay(t, pay(k, "", "x"), 201)
	up.WantExecutions(t, 11)

	// A concurrent duplicate is rejected immediately.
	g := harness.NewGate(t)
	up.SetHandler(harness.Gated(g, harness.Created))
	k = harness.NewKey()
	running := p.SendAsync(pay(k, "", "x"))
	g.AwaitArrival(t)
	p.Send(t, pay(k, "", "x")).WantSimpleError(t, 409, "in_progress", "idempotency-key in-flight; retry shortly")
	g.Open()
	first = running.Wait(t).WantFresh(t, 201)
	p.Send(t, pay(k, "", "x")).WantReplayOf(t, first)
	up.WantExecutions(t, 12)
	up.SetHandler(harness.Created)

	// Pass-through requests are not deduplicated, and GET requests are not guarded.
	for range 2 {
		p.Send(t, harness.Request{Target: "/api/orders/7", Body: "x"}).WantFresh(t, 201)
		p.Send(t, harness.Request{Method: "GET", Target: "/api/payments", Key: k}).WantFresh(t, 201)
	}
	up.WantExecutions(t, 16)
	p.SendAndReplay(t, harness.Request{Method: "DELETE", Target: "/api/orders/7", Key: harness.NewKey()}, 201)
}

func TestCQRSDDDConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartFile(t, "configs/like/cqrs-ddd.yaml", up, "REDIS_URL="+harness.SharedRedis(t).URL)
	client := func(tenant, user, digest string) []string {
		return []string{"X-Tenant-Id: " + tenant, "X-User-Id: " + user, "X-Ability-Digest: " + digest}
	}
	charge := func(key, body string, header []string) harness.Request {
		return harness.Request{Target: "/commands/charge-payment", Key: key, Body: body, Header: header}
	}
	alice := client("acme", "alice", "may-charge-0123456789")

	// Each key executes once per tenant, principal, and action.
	k := harness.NewKey()
	first := p.SendAndReplay(t, charge(k, "100", alice), 201)
	p.SendAndReplay(t, charge(k, "100", client("acme", "bob", "may-charge-0123456789")), 201)
	p.SendAndReplay(t, charge(k, "100", client("other", "alice", "may-charge-0123456789")), 201)
	p.SendAndReplay(t, harness.Request{Target: "/commands/create-invoice", Key: k, Body: "100", Header: alice}, 201)
	up.WantExecutions(t, 4)

	// There are three kinds of conflict: a different body, different permissions, and a request in
	// progress.
	p.Send(t, charge(k, "999", alice)).WantRejected(t, 422, "key_reuse")
	p.Send(t, charge(k, "100", client("acme", "alice", "may-nothing-0123456789"))).WantRejected(t, 409, "replay_scope")
	p.Send(t, charge(k, "100", alice)).WantReplayOf(t, first)
	g := harness.NewGate(t)
	up.SetHandler(harness.Gated(g, harness.Created))
	k = harness.NewKey()
	running := p.SendAsync(charge(k, "100", alice))
	g.AwaitArrival(t)
	p.Send(t, charge(k, "100", alice)).WantRejected(t, 409, "in_progress")
	g.Open()
	running.Wait(t).WantFresh(t, 201)
	up.SetHandler(harness.Created)

	// The tenant and user are required. Whether the key is required depends on the route.
	up.WantExecutions(t, 5)
	p.Send(t, charge(harness.NewKey(), "1", alice[1:])).WantRejected(t, 400, "missing_identity")
	p.Send(t, charge(harness.NewKey(), "1", alice[:1])).WantRejected(t, 400, "missing_identity")
	p.Send(t, charge("", "1", alice)).WantRejected(t, 400, "missing_key")
	up.WantExecutions(t, 5)
	p.Send(t, harness.Request{Target: "/commands/create-invoice", Body: "1"}).WantFresh(t, 201)
	up.WantExecutions(t, 6)

	// A failed command can be retried, as with the releaseOnError option of the library that this
	// configuration imitates.
	k = harness.NewKey()
	for _, status := range []int{409, 422, 500, 503} {
		up.SetHandler(harness.Text(status, "failed"))
		p.Send(t, charge(k, "100", alice)).WantFresh(t, status)
	}
	up.SetHandler(harness.Created)
	p.SendAndReplay(t, charge(k, "100", alice), 201)
	up.WantExecutions(t, 11)

	// Unlike the original library, idemproxy keeps the key blocked if the response is lost, because
	// the charge may have gone through.
	up.SetHandler(harness.DropConnection())
	k = harness.NewKey()
	p.Send(t, charge(k, "100", alice)).WantRejected(t, 502, "upstream_failed")
	p.Send(t, charge(k, "100", alice)).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 12)
}

func TestCaptainDNSConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartFile(t, "configs/like/captaindns.yaml", up, "REDIS_URL="+harness.SharedRedis(t).URL)
	const key1, key2 = "Authorization: Bearer cdns_live_0123456789abcdef", "Authorization: Bearer cdns_live_fedcba9876543210"
	score := func(key, body string, header ...string) harness.Request {
		return harness.Request{Target: "/public/v1/deliverability/score", Key: key, Body: body, Header: header}
	}

	// A retry gets the recorded response, marked as a replay.
	k := harness.NewKey()
	body := `{"email":"contact@captaindns.com"}`
	first := p.SendAndReplay(t, score(k, body, key1), 201)
	up.WantExecutions(t, 1)

	// Changing one character of the body causes a conflict, but changing the path does not.
	conflict := p.Send(t, score(k, body+" ", key1))
	var problem struct{ Code string }
	if err := json.Unmarshal(conflict.Body, &problem); err != nil || conflict.Status != http.StatusConflict || problem.Code != "IDEMPOTENCY_CONFLICT" {
		t.Errorf("got\n%s\nwant 409 IDEMPOTENCY_CONFLICT (decoding error: %v)", conflict, err)
	}
	conflict.WantNoSecrets(t)
	other := score(k, body, key1)
	other.Target = "/public/v1/other?x=1"
	p.Send(t, other).WantReplayOf(t, first)
	up.WantExecutions(t, 1)

	// Each API key has its own namespace.
	p.SendAndReplay(t, score(k, body, key2), 201)
	p.SendAndReplay(t, score(k, body), 201)
	up.WantExecutions(t, 3)

	// The key is optional, only POST is guarded, and invalid keys are rejected.
	for range 2 {
		p.Send(t, score("", body, key1)).WantFresh(t, 201)
		put := score(k, body, key1)
		put.Method = "PUT"
		p.Send(t, put).WantFresh(t, 201)
	}
	up.WantExecutions(t, 7)
	p.Send(t, score(strings.Repeat("k", 256), body, key1)).WantRejected(t, 400, "invalid_key")
	p.Send(t, score("with space", body, key1)).WantRejected(t, 400, "invalid_key")
	up.WantExecutions(t, 7)

	// Only successful responses are recorded.
	k = harness.NewKey()
	for _, status := range []int{302, 401, 404, 422, 500} {
		up.SetHandler(harness.Text(status, "no"))
		p.Send(t, score(k, body, key1)).WantFresh(t, status)
	}
	up.SetHandler(harness.Created)
	p.SendAndReplay(t, score(k, body, key1), 201)
	up.WantExecutions(t, 13)
}
