package webhooks

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Requests without an event ID reach the service every time, and get its whole response.
func TestRequestsWithoutEventID(t *testing.T) {
	t.Parallel()
	ev := slack.newEvent()
	slackRequest := func(contentType, body string) harness.Request {
		header, _ := signSlack(ev, contentType, body)
		return harness.Request{Target: slack.path, Header: header, Body: body}
	}
	e := start(t, slack)
	e.upstream.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("WebHook-Allowed-Origin", "events.example.com")
		_, _ = w.Write(r.Body)
	})
	for name, req := range map[string]harness.Request{
		"Slack URL verification": slackRequest(jsonType, `{"token":"t","challenge":"c0ffee","type":"url_verification"}`),
		"Slack slash command":    slackRequest("Content-Type: application/x-www-form-urlencoded", "command=%2Fweather&api_app_id=A1&trigger_id=1.2"),
		"CloudEvents validation": {Method: "OPTIONS", Target: cloudEvents.path, Header: []string{"WebHook-Request-Origin: events.example.com"}},
		"CloudEvents batch": {
			Target: cloudEvents.path, Header: []string{"Content-Type: application/cloudevents-batch+json"},
			Body: `[{"specversion":"1.0","type":"t","source":"/shops/1","id":"1"}]`,
		},
		"PubSub unwrapped without metadata": {Target: pubsub.path, Body: "order 1001"},
	} {
		t.Run(name, func(t *testing.T) {
			for range 2 {
				res := e.Send(t, req).WantFresh(t, 200)
				if string(res.Body) != req.Body || res.Get("WebHook-Allowed-Origin") == "" {
					t.Fatalf("want the service's whole response; got:\n%s", res)
				}
			}
			e.upstream.WantBodyExecutions(t, req.Body, 2)
		})
	}
}

// These handshakes have an ID and need only a 2xx, so they are deduplicated like events.
func TestHandshakesWithEventID(t *testing.T) {
	t.Parallel()
	for _, s := range []sender{
		github.variant("GitHub ping", func(ev *event) ([]string, string) {
			return signGitHub(ev, "ping", jsonType, `{"zen":"Keep it simple.","hook_id":1}`)
		}, verifyGitHub),
		sns.variant("SNS subscription confirmation", func(ev *event) ([]string, string) {
			return signSNS(ev, map[string]string{
				"Type": "SubscriptionConfirmation", "Message": "Confirm the subscription.", "Token": "2336412f37",
				"SubscribeURL": "https://sns.us-west-2.amazonaws.com/?Action=ConfirmSubscription&Token=2336412f37",
			})
		}, verifySNS),
	} {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			testRedelivery(t, start(t, s), s.newEvent())
		})
	}
}

// SNS repeats the signed message ID in an unsigned header. Changing the header must have no effect.
func TestSNSUsesTheSignedID(t *testing.T) {
	t.Parallel()
	e, captured := start(t, sns), sns.newEvent().next()
	e.Send(t, captured).WantFresh(t, 200)
	captured.Header = snsHeader(sns.newEvent(), "Notification")
	wantDuplicate(t, e.Send(t, captured))
	e.wantHandled(t, 1)
}

// Some senders put the event's ID in Idempotency-Key, which the preset otherwise ignores.
func TestEventIDInIdempotencyKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept,
		`  - {name: events, path: /hook, preset: webhook, key_from: [{header: Idempotency-Key}]}`)
	req := harness.Request{Target: "/hook", Key: harness.NewKey()}
	p.Send(t, req).WantFresh(t, 200)
	wantDuplicate(t, p.Send(t, req))
	up.WantExecutions(t, 1)
}

func TestIDsAreScopedByPath(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: a, path: /a, preset: webhook, key_from: [{json: /id}]}
  - {name: b, path: /b, preset: webhook, key_from: [{json: /id}]}
  - {name: wildcard, path: "/hooks/{sender}", preset: webhook, key_from: [{json: /id}]}
  - {name: subtree, path: /tenants/, preset: webhook, key_from: [{json: /id}]}
  - {name: query, path: /hook.php, preset: webhook, key_from: [{all: [{query: shop}, {json: /id}]}]}`)
	targets := []string{"/a", "/b", "/hooks/a", "/hooks/b", "/tenants/a/hook", "/tenants/b/hook", "/hook.php?shop=a", "/hook.php?shop=b"}
	for _, target := range targets {
		p.Send(t, harness.Request{Target: target, Body: `{"id":1001}`}).WantFresh(t, 200)
	}
	// Neither a query string nor another spelling of the path makes a captured event new.
	for _, target := range append(targets, "/a?x=1", "/hooks/a?x=1", "/hooks/%61", "/tenants/%61/hook") {
		wantDuplicate(t, p.Send(t, harness.Request{Target: target, Body: `{"id":1001}`}))
	}
	up.WantExecutions(t, len(targets))
}

func TestSecretPathIsNotLogged(t *testing.T) {
	t.Parallel()
	secret := harness.Unique("secret")
	up := harness.NewUpstream(t, accept)
	p := harness.StartWithControl(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL,
		Routes: `  - {name: events, path: "/hooks/{token}", preset: webhook, key_from: [{json: /id}]}`,
	})
	p.AddSecrets(secret) // checked against the log when the proxy exits
	send := func(body string) harness.Pending {
		return p.SendAsync(harness.Request{Target: "/hooks/" + secret, Body: body})
	}
	send(`{"id":1}`).Wait(t).WantFresh(t, 200)
	wantDuplicate(t, send(`{"id":1}`).Wait(t))
	send(`{"challenge":1}`).Wait(t).WantFresh(t, 200)
	send(`{"id":1,"id":2}`).Wait(t).WantRejected(t, 400, "invalid_key")

	slow := harness.NewGate(t)
	up.SetHandler(harness.Gated(slow, harness.DropConnection()))
	dropped := send(`{"id":2}`)
	slow.AwaitArrival(t)
	if keys := p.Call(t, "GET", "/api/keys", ""); strings.Contains(string(keys.Body), secret) {
		t.Errorf("the control API shows the path:\n%s", keys)
	}
	slow.Open()
	dropped.Wait(t)
	send(`{"challenge":2}`).Wait(t)
	p.AwaitLog(t, `"route":"events"`)
}
