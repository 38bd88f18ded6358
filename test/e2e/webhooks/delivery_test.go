package webhooks

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestSenders runs each scenario for each sender against the shipped configuration.
func TestSenders(t *testing.T) {
	t.Parallel()
	scenarios := []struct {
		name string
		run  func(*testing.T, *endpoint, *event)
	}{
		{"redelivery", testRedelivery},
		{"TTL outlasts retries", testTTL},
		{"distinct events", testDistinctEvents},
		{"failures are retried", testFailuresAreRetried},
		{"unknown outcome", testUnknownOutcome},
		{"sender times out", testSenderTimesOut},
		{"first attempt fails while a duplicate waits", testFirstAttemptFails},
		{"added idempotency key", testAddedIdempotencyKey},
		{"bad signature", testBadSignature},
		{"largest event", testLargestEvent},
	}
	for _, s := range senders {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			e := start(t, s)
			for _, scenario := range scenarios {
				e.respond(accept)
				if !t.Run(scenario.name, func(t *testing.T) { scenario.run(t, e, s.newEvent()) }) {
					return // later scenarios would count this one's deliveries
				}
			}
		})
	}
}

// Each attempt has a new timestamp, signature, token, or attempt counter.
func testRedelivery(t *testing.T, e *endpoint, ev *event) {
	if first := e.Send(t, ev.next()).WantFresh(t, 200); string(first.Body) != receipt {
		t.Fatalf("want the service's whole response; got:\n%s", first)
	}
	for range 3 {
		wantDuplicate(t, e.Send(t, ev.next()))
	}
	e.wantHandled(t, 1)
}

func testTTL(t *testing.T, e *endpoint, ev *event) {
	e.Send(t, ev.next()).WantFresh(t, 200)
	e.wantHandled(t, 1)
	list := harness.Command("keys", "list", "--config", e.ConfigFile, "--state", "completed", "--json")
	list.Env = append(list.Env, e.Env...)
	out, err := list.Output()
	if err != nil {
		t.Fatalf("keys list: %v", err)
	}
	var key struct { // the first one listed
		TTLLeft float64 `json:"ttl_left_seconds"`
	}
	if err := json.NewDecoder(bytes.NewReader(out)).Decode(&key); err != nil {
		t.Fatalf("keys list: %v\n%s", err, out)
	}
	if left := time.Duration(key.TTLLeft) * time.Second; left <= e.sender.window {
		t.Errorf("the record expires in %v, but the sender can redeliver for %v", left, e.sender.window)
	}
}

func testDistinctEvents(t *testing.T, e *endpoint, ev *event) {
	e.Send(t, ev.next()).WantFresh(t, 200)
	e.Send(t, e.sender.newEvent().next()).WantFresh(t, 200) // the same data, with another ID
	e.wantHandled(t, 2)
	if e.sender.sharedIDs {
		ev.subscription = "2"
		e.Send(t, ev.next()).WantFresh(t, 200)
		wantDuplicate(t, e.Send(t, ev.next()))
		e.wantHandled(t, 1)
	}
}

// Only a 2xx keeps the key. The redirects are those of a release that requires a login by mistake.
func testFailuresAreRetried(t *testing.T, e *endpoint, ev *event) {
	for _, status := range []int{301, 302, 303, 307, 308, 400, 401, 403, 404, 409, 422, 429, 500, 502, 503, 504} {
		e.respond(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Location", "/login")
			w.WriteHeader(status)
		})
		e.Send(t, ev.next()).WantFresh(t, status)
		e.wantHandled(t, 1)
	}
	e.respond(accept)
	e.Send(t, ev.next()).WantFresh(t, 200)
	wantDuplicate(t, e.Send(t, ev.next()))
	e.wantHandled(t, 1)
}

func testUnknownOutcome(t *testing.T, e *endpoint, ev *event) {
	e.respond(harness.DropConnection())
	if res := e.Send(t, ev.next()); !e.sender.retries(res.Status) {
		t.Fatalf("the event is lost, because the sender does not retry this response:\n%s", res)
	}
	e.respond(accept)
	e.Send(t, ev.next()).WantFresh(t, 200)
	wantDuplicate(t, e.Send(t, ev.next()))
	e.wantHandled(t, 2)
}

// The sender disconnects and retries while a slow service is still handling the first attempt.
func testSenderTimesOut(t *testing.T, e *endpoint, ev *event) {
	slow := harness.NewGate(t)
	e.respond(harness.Gated(slow, accept))
	conn := e.Open(t, ev.next())
	slow.AwaitArrival(t)
	e.awaitNoWaiters(t)
	conn.Close()
	e.startWaiter(t, func() { conn = e.Open(t, ev.next()) })
	conn.Close()
	e.awaitNoWaiters(t)
	var retry harness.Pending
	e.startWaiter(t, func() { retry = e.SendAsync(ev.next()) })
	slow.Open()
	wantDuplicate(t, e.retryUntilAccepted(t, ev, retry.Wait(t)))
	e.wantHandled(t, 1)
}

func testFirstAttemptFails(t *testing.T, e *endpoint, ev *event) {
	slow := harness.NewGate(t)
	e.respond(harness.Gated(slow, harness.Text(500, "deadlock")))
	first := e.SendAsync(ev.next())
	slow.AwaitArrival(t)
	e.respond(accept)
	var duplicate harness.Pending
	e.startWaiter(t, func() { duplicate = e.SendAsync(ev.next()) })
	slow.Open()
	first.Wait(t).WantFresh(t, 500)
	e.retryUntilAccepted(t, ev, duplicate.Wait(t)).WantFresh(t, 200)
	wantDuplicate(t, e.Send(t, ev.next()))
	e.wantHandled(t, 2)
}

func testAddedIdempotencyKey(t *testing.T, e *endpoint, ev *event) {
	captured := ev.next()
	e.Send(t, captured).WantFresh(t, 200)
	captured.Key = harness.NewKey()
	wantDuplicate(t, e.Send(t, captured))
	e.wantHandled(t, 1)
}

// A forgery neither reserves an event's ID nor reveals the response to the real event.
func testBadSignature(t *testing.T, e *endpoint, ev *event) {
	e.Send(t, ev.forged()).WantFresh(t, 400)
	e.wantHandled(t, 0)
	e.Send(t, ev.next()).WantFresh(t, 200)
	wantDuplicate(t, e.Send(t, ev.forged()))
	e.wantHandled(t, 1)
}

func testLargestEvent(t *testing.T, e *endpoint, ev *event) {
	ev.note = strings.Repeat("x", cmp.Or(e.sender.largest, 2*harness.MiB))
	e.Send(t, ev.next()).WantFresh(t, 200)
	wantDuplicate(t, e.Send(t, ev.next()))
	e.wantHandled(t, 1)
}

// SNS treats a 409 as final, so a duplicate that has waited in vain must get a 5xx.
func TestDuplicateOutlastsItsWait(t *testing.T) {
	t.Parallel()
	e := startWith(t, sns, readFile(t, shippedFile)+"defaults: {in_flight_wait: 1s}\n")
	ev, slow := sns.newEvent(), harness.NewGate(t)
	e.respond(harness.Gated(slow, harness.Text(500, "deadlock")))
	first := e.SendAsync(ev.next())
	slow.AwaitArrival(t)
	res := e.Send(t, ev.next())
	if res.Status != 503 || harness.ParseProblem(res).Code != "in_progress" || res.Get("Retry-After") == "" {
		t.Fatalf("want 503 in_progress with Retry-After; the response:\n%s", res)
	}
	slow.Open()
	first.Wait(t).WantFresh(t, 500)
	e.respond(accept)
	e.Send(t, ev.next()).WantFresh(t, 200)
	e.wantHandled(t, 2)
}

func TestEventIsHandledAgainAfterKill(t *testing.T) {
	t.Parallel()
	e := startWith(t, sns, readFile(t, shippedFile)+"defaults: {lease: "+harness.ShortLease.String()+"}\n")
	done, interrupted, slow := sns.newEvent(), sns.newEvent(), harness.NewGate(t)
	e.Send(t, done.next()).WantFresh(t, 200)
	e.respond(harness.Gated(slow, accept))
	e.Open(t, interrupted.next())
	slow.AwaitArrival(t)
	e.wantHandled(t, 2)

	e.Kill()
	e.respond(accept)
	e.Relaunch()
	wantDuplicate(t, e.Send(t, done.next()))
	e.retryUntilAccepted(t, interrupted, e.Send(t, interrupted.next())).WantFresh(t, 200)
	wantDuplicate(t, e.Send(t, interrupted.next()))
	e.wantHandled(t, 1)
}
