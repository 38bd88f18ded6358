package e2e

import (
	"strings"
	"testing"
	"time"
)

// These tests come without a key, contract §6.

const webhooks = `
  - {name: github, path: /github, missing_header: derive, key_from: [{header: X-GitHub-Delivery}], forward_key: false}
  - {name: stripe, path: /stripe, missing_header: derive, key_from: [{json: /id}], fingerprint: {body: json, ignore: [/pending_webhooks]}, scope_by_route: true}
  - {name: several, path: /several, missing_header: derive, key_from: [{header: X-Event}, {json: /event/id}, {query: request_id}, {form: token}], max_key_length: 20, scope_by_route: true}
  - {name: account, path: /account, missing_header: derive, key_from: [{header: X-Event}], identity_header: X-Account}
  - {name: plain, path: /plain}`

func TestWebhooks(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, webhooks)
	delivery := unique("delivery")
	github := request{target: "/github", body: `{"action":"opened"}`, header: []string{"X-GitHub-Delivery: " + delivery, "X-GitHub-Event: pull_request"}}
	first := p.twice(t, github, 201)
	if got := up.last(t).header.Values("X-GitHub-Delivery"); len(got) != 1 || got[0] != delivery {
		t.Errorf("the upstream got %q", got)
	}
	hidden := github
	hidden.header = append([]string{"Connection: X-GitHub-Delivery"}, github.header...)
	p.send(t, hidden).replays(t, first)
	other := github
	other.body = `{"action":"closed"}`
	p.send(t, other).refused(t, 422, "key_reuse")
	other.header = []string{"X-GitHub-Delivery: " + unique("delivery")}
	p.twice(t, other, 201)
	up.saw(t, 2)

	event := unique("evt")
	stripe := request{target: "/stripe", body: `{"id":"` + event + `","type":"charge.succeeded","pending_webhooks":2}`, header: []string{"Stripe-Signature: t=1,v1=0123456789abcdef"}}
	first = p.send(t, stripe).fresh(t, 201)
	stripe.body = `{"id":"` + event + `","type":"charge.succeeded","pending_webhooks":1}`
	stripe.header = []string{"Stripe-Signature: t=2,v1=fedcba9876543210"}
	p.send(t, stripe).replays(t, first)
	up.saw(t, 3)

	// The same words as a key that was sent, or in another place, are another operation.
	p.twice(t, request{target: "/stripe", key: event, body: stripe.body}, 201)
	p.twice(t, request{target: "/github", key: delivery, body: github.body}, 201)
	p.twice(t, request{target: "/github", header: []string{"X-GitHub-Delivery: " + event}, body: stripe.body}, 201)
	up.saw(t, 6)
}

func TestAKeyThatWasSentWins(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, webhooks)
	one := request{target: "/github", key: newKey(), header: []string{"X-GitHub-Delivery: " + unique("delivery")}}
	first := p.twice(t, one, 201)
	two := one
	two.header = []string{"X-GitHub-Delivery: " + unique("delivery")}
	p.send(t, two).replays(t, first)
	two.key = newKey()
	p.twice(t, two, 201)
	up.saw(t, 2)
	if got := up.last(t).header.Values("Idempotency-Key"); len(got) != 0 {
		t.Errorf("the upstream got %q", got)
	}
	for _, bad := range []string{"Idempotency-Key:", `Idempotency-Key: "abc`, "Idempotency-Key: a b"} {
		p.send(t, request{target: "/github", header: append([]string{bad}, one.header...)}).refused(t, 400, "invalid_key")
	}
	up.saw(t, 2)
}

func TestPlacesOfDerivedKeys(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, webhooks)
	json := func(body string) request { return request{target: "/several", body: body} }
	multi := func(fields ...string) request { return posted(t, "/several", fields...) }
	seen := 0
	for name, req := range map[string]request{
		"header":                    {target: "/several", header: []string{"X-Event: 1"}},
		"header, any bytes":         {target: "/several", header: []string{"X-Event: a b\xff"}},
		"header before JSON":        {target: "/several", header: []string{"X-Event: 2"}, body: `{"event":{"id":"1"}}`},
		"JSON string":               json(`{"event":{"id":"1"}}`),
		"JSON number":               json(`{"event":{"id":1}}`),
		"JSON big number":           json(`{"event":{"id":9007199254740993}}`),
		"JSON the next number":      json(`{"event":{"id":9007199254740992}}`),
		"an empty header, JSON":     {target: "/several", header: []string{"X-Event:"}, body: `{"event":{"id":"2"}}`},
		"query":                     {target: "/several?request_id=1"},
		"query after JSON null":     {target: "/several?request_id=2", body: `{"event":{"id":null}}`},
		"urlencoded form":           encoded("/several", "token=1&a=b"),
		"urlencoded form, in turn":  encoded("/several?request_id=", "token=2"),
		"multipart form":            multi("a=b", "token=3"),
		"multipart form, of a file": multi("token@name=5", "token=4"),
	} {
		t.Run(name, func(t *testing.T) {
			p.twice(t, req, 201)
			seen++
			up.saw(t, seen)
		})
	}
	// The same token in another form: the same key, and another request.
	p.send(t, multi("a=c", "token=3")).refused(t, 422, "key_reuse")

	long := strings.Repeat("secret-", 3)
	for name, tc := range map[string]struct {
		request
		code string
	}{
		"nothing":             {request{target: "/several"}, "missing_key"},
		"all empty":           {request{target: "/several?request_id=", header: []string{"X-Event:"}, body: `{"event":{"id":""}}`}, "missing_key"},
		"a file":              {multi("token@name=5"), "missing_key"},
		"an object":           {json(`{"event":{"id":{}}}`), "missing_key"},
		"header twice":        {request{target: "/several", header: []string{"X-Event: 1", "X-Event: 1"}}, "invalid_key"},
		"header too long":     {request{target: "/several", header: []string{"X-Event: " + long}}, "invalid_key"},
		"member twice":        {json(`{"event":{"id":1,"id":1}}`), "invalid_key"},
		"member too long":     {json(`{"event":{"id":"` + long + `"}}`), "invalid_key"},
		"parameter twice":     {request{target: "/several?request_id=1&request_id=1"}, "invalid_key"},
		"parameter too long":  {request{target: "/several?request_id=" + long}, "invalid_key"},
		"field twice":         {encoded("/several", "token=1&token=1"), "invalid_key"},
		"field too long":      {encoded("/several", "token="+long), "invalid_key"},
		"part twice":          {multi("token=1", "token=1"), "invalid_key"},
		"an underscore twin":  {request{target: "/several", header: []string{"X_Event: 1"}}, "bad_request"},
		"without derive":      {request{target: "/plain", header: []string{"X-Event: 1"}}, "missing_key"},
		"an upgrade":          {request{target: "/several", header: []string{"X-Event: 3", "Connection: Upgrade", "Upgrade: websocket"}}, "bad_request"},
		"without an identity": {request{target: "/account", header: []string{"X-Event: 1"}}, "missing_identity"},
	} {
		t.Run(name, func(t *testing.T) {
			got := p.send(t, tc.request).refused(t, 400, tc.code)
			if tc.code != "bad_request" && strings.Contains(got.Detail, long) {
				t.Errorf("the detail repeats the key: %s", got.Detail)
			}
		})
	}
	up.saw(t, seen)
	if got := p.send(t, request{target: "/several"}).refused(t, 400, "missing_key").Detail; !strings.Contains(got, "X-Event, /event/id of a JSON body") {
		t.Errorf("the detail doesn't name the places: %s", got)
	}

	p.twice(t, request{target: "/account", header: []string{"X-Event: 1", "X-Account: a"}}, 201)
	p.twice(t, request{target: "/account", header: []string{"X-Event: 1", "X-Account: b"}}, 201)
	up.saw(t, seen+2)
	p.counted(t, map[string]float64{`rejects_total{reason="invalid_key",route="several"}`: 9})
}

// Adyen numbers no events, JSON-RPC no notifications, and some pages make a new key for each click.
func TestKeysOfOtherClients(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: adyen, path: /adyen, missing_header: derive, key_from: [{all: [{json: /eventCode}, {json: /pspReference}]}]}
  - {name: rpc, path: /rpc, missing_header: derive, key_from: [{json: /id}, pass]}
  - {name: page, path: /page, missing_header: derive, key_from: [{fingerprint: 1h}], fingerprint: {cookies: [session]}, header_name: []}`)
	event := func(code string) request {
		return request{target: "/adyen", body: "\ufeff" + `{"eventCode":"` + code + `","pspReference":"` + t.Name() + `"}`}
	}
	p.twice(t, event("AUTHORISATION"), 201)
	p.twice(t, event("CAPTURE"), 201)
	p.send(t, request{target: "/adyen", body: `{"eventCode":"REFUND"}`}).refused(t, 400, "missing_key")
	up.saw(t, 2)

	p.twice(t, request{target: "/rpc", body: `{"id":1,"method":"pay"}`}, 201)
	for range 2 {
		p.send(t, request{target: "/rpc", body: `{"method":"seen"}`}).fresh(t, 201)
	}
	for _, unread := range []request{ // which may have an id
		{body: `{"id":2,}`, header: []string{"Content-Type: application/json"}},
		{body: "\x1f\x8b", header: []string{"Content-Encoding: gzip"}},
	} {
		unread.target = "/rpc"
		p.send(t, unread).refused(t, 400, "invalid_key")
	}
	up.saw(t, 5)

	click := request{target: "/page", key: newKey(), header: []string{"Cookie: session=1"}, body: "x"}
	first := p.twice(t, click, 201)
	click.key = newKey()
	p.send(t, click).replays(t, first)
	up.saw(t, 6)
}

// Whoever named a wrong cookie finds it in the log; and an app that knows of no keys learns what its key is.
func TestWhatAKeyIsMadeOfIsSaid(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: shop, path: /shop, missing_header: derive, key_from: [{fingerprint: 1h}], fingerprint: {cookies: [SHOPID]}}
  - {name: app, path: /app, missing_header: derive, key_from: [{json: /order_no}]}`)
	for range 2 {
		p.send(t, request{target: "/shop", header: []string{"Cookie: PHPSESSID=1"}, body: "item=tea"}).fresh(t, 201)
	}
	up.saw(t, 2)
	p.logged(t, `"route":"shop"`, `"unguarded":"nothing tells its client from others: it has no cookie SHOPID"`)

	p.twice(t, request{target: "/app", body: `{"order_no":"A-1","amount":5}`}, 201)
	refusal := p.send(t, request{target: "/app", body: `{"order_no":"A-1","amount":6}`}).refused(t, 422, "key_reuse")
	if !strings.Contains(refusal.Detail, "takes its key from /order_no of a JSON body") {
		t.Errorf("refused: %s", refusal.Detail)
	}
	up.saw(t, 3)
}

const clicks = `
  - {name: orders, path: /orders, missing_header: derive, key_from: [{fingerprint: 8s}], fingerprint: {cookies: [session]}}
  - {name: quick, path: /quick, missing_header: derive, key_from: [{fingerprint: 1s}], identity_header: X-Account}
  - {name: unsure, path: /unsure, missing_header: derive, key_from: [{fingerprint: 1s}], identity_header: X-Account, lease: 9s}`

func TestADoubleClick(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, held(g, created), clicks)
		click := func(item string) request {
			r := posted(t, "/orders", "item="+item, "count=1")
			r.header = append(r.header, "Cookie: session=0123456789abcdef")
			return r
		}
		running := p.begin(click("chair"))
		g.arrived(t)
		p.send(t, click("chair")).refused(t, 409, "in_progress")
		opened := time.Now()
		g.open()
		first := running.wait(t).fresh(t, 201)
		p.send(t, click("chair")).replays(t, first)
		p.send(t, click("table")).fresh(t, 201)
		other := click("chair")
		other.header[1] = "Cookie: session=fedcba9876543210"
		p.send(t, other).fresh(t, 201)
		up.saw(t, 3)

		// A click that is replayed doesn't begin the window anew.
		var second *response
		eventually(t, "a second order", func() bool {
			second = p.send(t, click("chair"))
			return len(second.values(replayHeader)) == 0
		})
		if since := time.Since(opened); since < 8*time.Second {
			t.Errorf("the window of 8s was over after %v", since)
		}
		p.send(t, click("chair")).replays(t, second.fresh(t, 201))
		up.saw(t, 4)
	})
}

// The window is shorter than the lease and than the request.
func TestAClickDuringALongRequest(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, held(g, created), clicks)
		clicks := []request{{target: "/quick", header: account()}, {target: "/unsure", header: account()}} // leases of 30s and 9s
		var running []pending
		for _, r := range clicks {
			running = append(running, p.begin(r))
			g.arrived(t)
		}
		up.responds(created)
		began := time.Now()
		p.outlast(t, request{target: "/quick", header: account(), body: "x"})
		eventually(t, "past the shorter lease", func() bool { return time.Since(began) > 9*time.Second })
		for _, r := range clicks {
			p.send(t, r).refused(t, 409, "in_progress")
		}
		g.open()
		for _, r := range running {
			r.wait(t).fresh(t, 201)
		}
		up.executed(t, "", 2)
	})
}

func TestAClickOfUnknownOutcome(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up := newUpstream(t, dropped())
		p := startControlled(t, setup{store: s, upstream: up.url, routes: clicks})
		req := request{target: "/unsure", header: account()}
		p.send(t, req).refused(t, 502, "upstream_failed")
		p.send(t, req).refused(t, 409, "outcome_unknown")
		key := told[anything](t, p.ask(t, "GET", "/api/keys/"+p.listed(t, "state=unknown")[0].Hash, ""), 200, "")
		if left, _ := key["ttl_left_seconds"].(float64); left < 480 || left > 600 {
			t.Errorf("the key is held for another %v s, want about 10 minutes", left)
		}
		up.saw(t, 1)
	})
}
