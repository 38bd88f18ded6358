package e2e

import (
	"fmt"
	"net/http"
	"testing"
)

// redirecting answers the targets in locations with a 307, and all others with final.
func redirecting(locations map[string]string, final handler) handler {
	return func(w http.ResponseWriter, r *received) {
		location, ok := locations[r.target]
		if !ok {
			final(w, r)
			return
		}
		w.Header().Set("Location", location)
		w.Header().Set("Set-Cookie", "step=1")
		text(307, "moved")(w, r)
	}
}

func addingSlash(final handler) handler {
	return redirecting(map[string]string{"/pay": "/pay/"}, final)
}

// to returns the request with another target.
func (r request) to(target string) request {
	r.target = target
	return r
}

// as returns the request with a bearer token as its only header.
func (r request) as(token string) request {
	r.header = []string{"Authorization: Bearer " + token}
	return r
}

const wholeSite = `  - {name: payments, path: /}`

func TestRedirectContinuesOperation(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up, p := startBoth(t, s, redirecting(map[string]string{
			"/pay":  "http://service.example/pay/",
			"/pay/": "../v2/a b?y=1&x=%7e#top",
		}, created), wholeSite)
		req := request{key: newKey(), body: "amount=1"}.as("a")
		last := req.to("/v2/a%20b?y=1&x=~")

		root := p.twice(t, req, 307)
		p.send(t, last).refused(t, 422, "key_reuse") // skips a hop
		p.send(t, req.to("/pay/").as("b")).refused(t, 409, "replay_scope")
		middle := p.twice(t, req.to("/pay/"), 307)
		p.twice(t, last, 201)

		p.send(t, req).replays(t, root)
		p.send(t, req.to("/pay/")).replays(t, middle)
		p.send(t, req.to("/refund")).refused(t, 422, "key_reuse")
		p.send(t, req.as("b")).refused(t, 409, "replay_scope")
		p.send(t, last.as("b")).refused(t, 409, "replay_scope")
		last.body = "amount=2"
		p.send(t, last).refused(t, 422, "key_reuse")
		up.saw(t, 3)
	})
}

func TestConcurrentHopExecutesOnce(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up := newUpstream(t, addingSlash(held(g, created)))
		// Without fingerprints only the target tells the hops apart. A hop takes no quota.
		conf := setup{store: s, upstream: up.url, routes: wholeSite, defaults: "in_flight: wait, wait_timeout: 1m, fingerprint: {enabled: false}, max_live_keys_per_scope: 1"}
		a, b := start(t, conf), start(t, conf)
		req := request{key: newKey()}
		a.twice(t, req, 307)
		var all []pending
		for range 8 {
			all = append(all, a.begin(req.to("/pay/")), b.begin(req.to("/pay/")))
		}
		g.arrived(t)
		a.awaitInFlight(t, 8)
		b.awaitInFlight(t, 8)
		g.open()
		for _, one := range all {
			if res := one.wait(t); res.status != 201 {
				t.Errorf("got\n%s", res)
			}
		}
		up.saw(t, 2)
	})
}

func TestRedirectLoopsAndLimit(t *testing.T) {
	t.Parallel()
	locations := map[string]string{"/a": "/b", "/b": "/a", "/self": "http://service.example:80/self"}
	for i := range 6 {
		locations[fmt.Sprint("/", i)] = fmt.Sprint("/", i+1)
	}
	up, p := startBoth(t, memory(), redirecting(locations, created), wholeSite)

	p.twice(t, request{target: "/self", key: newKey()}, 307)
	loop := request{target: "/a", key: newKey()}
	first := p.twice(t, loop, 307)
	p.twice(t, loop.to("/b"), 307)
	p.send(t, loop).replays(t, first)
	up.saw(t, 3)

	long := request{key: newKey(), body: "long"}
	for i := range 6 {
		p.twice(t, long.to(fmt.Sprint("/", i)), 307)
	}
	p.send(t, long.to("/6")).refused(t, 422, "key_reuse")
	up.executed(t, "long", 6)
}

func TestRedirectToAnotherOriginReleasesKey(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, wholeSite)
	for _, location := range []string{"https://service.example/pay?a=1", "//www.service.example/pay?a=1"} {
		req := request{target: "/pay?a=1", key: newKey(), body: unique("payment")}
		up.responds(redirecting(map[string]string{req.target: location}, created))
		p.send(t, req).fresh(t, 307)
		up.responds(created)
		p.twice(t, req, 201)
		up.executed(t, req.body, 2)
	}
}

// A client that has cached the redirect retries only the last hop.
func TestRootOutlivesItsHop(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up, p := startBoth(t, s, redirecting(map[string]string{"/old": "/new"}, created), `
  - {name: old, path: /old, ttl: 5s}
  - {name: new, path: /new}`)
		req := request{key: newKey(), body: unique("payment")}
		p.send(t, req.to("/old")).fresh(t, 307)
		first := p.send(t, req.to("/new")).fresh(t, 201)
		p.outlast(t, request{target: "/old?other", key: newKey()})
		p.send(t, req.to("/new")).replays(t, first)
		up.executed(t, req.body, 2)
	})
}

func TestTokenRefreshAfterRedirect(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up, p := startBoth(t, s, addingSlash(text(401, "")), wholeSite)
		req := request{key: newKey()}
		p.send(t, req.as("old")).fresh(t, 307)
		p.send(t, req.as("old").to("/pay/")).fresh(t, 401)

		up.responds(addingSlash(created))
		res := p.send(t, req.as("new"))
		if res.status != 307 || res.get("Location") != "/pay/" || res.get("Set-Cookie") != "" || len(res.body) > 0 {
			t.Fatalf("want the redirect without cookies or body, got\n%s", res)
		}
		p.twice(t, req.as("new").to("/pay/"), 201)
		p.send(t, req.as("old").to("/pay/")).refused(t, 409, "replay_scope")
		up.saw(t, 3)
	})
}

func TestOperatorsFollowRedirects(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up := newUpstream(t, addingSlash(dropped()))
		p := startControlled(t, setup{store: s, upstream: up.url, routes: wholeSite, server: "status_path: /.idempotency"})
		req := request{key: newKey()}
		redirect := p.send(t, req).fresh(t, 307)
		root := p.listed(t, "state=completed")[0]
		p.send(t, req.to("/pay/")).refused(t, 502, "upstream_failed")

		if got := p.asks(t, req); got.State != "unknown" {
			t.Errorf("status endpoint: %+v, want unknown", got)
		}
		if got := told[knownKey](t, p.ask(t, "GET", "/api/keys/"+root.Hash, ""), 200, ""); got.State != "unknown" {
			t.Errorf("control API: %+v, want unknown", got)
		}
		if n := p.purged(t, "state=completed"); n != 0 {
			t.Errorf("purged %d ancestors of a held hop", n)
		}
		p.send(t, req.to("/pay/")).refused(t, 409, "outcome_unknown")

		told[anything](t, p.notExecuted(t, root, ""), 200, "")
		up.responds(addingSlash(created))
		p.send(t, req).replays(t, redirect)
		p.twice(t, req.to("/pay/"), 201)
		if got := p.asks(t, req); got.Status != 201 {
			t.Errorf("status endpoint: %+v, want 201", got)
		}
		up.saw(t, 3)
		if n := p.purged(t, "state=completed"); n != 2 {
			t.Errorf("purged %d entries, want the whole chain", n)
		}
	})
}

func TestRedirectThatSortsQuery(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), redirecting(map[string]string{"/pay?b=1&a=2": "?a=2&b=1"}, created), wholeSite)
	req := request{key: newKey()}
	p.twice(t, req.to("/pay?b=1&a=2"), 307)
	p.twice(t, req.to("/pay?a=2&b=1"), 201)
	up.saw(t, 2)
}

// A 401 opens only the redirects that are bound to the rejected credentials.
func TestChallengeDoesNotOpenLaterHops(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), addingSlash(text(401, "")), wholeSite)
	req := request{key: newKey()}
	p.send(t, req.as("old")).fresh(t, 307)
	p.send(t, req.as("old").to("/pay/")).fresh(t, 401)

	up.responds(redirecting(map[string]string{"/pay/": "/receipt"}, created))
	p.send(t, req.as("new").to("/pay/")).fresh(t, 307)
	p.send(t, req.as("stranger").to("/pay/")).refused(t, 409, "replay_scope")
	p.send(t, req.as("stranger").to("/receipt")).refused(t, 409, "replay_scope")
	p.twice(t, req.as("new").to("/receipt"), 201)
	up.saw(t, 4)
}

func TestRedirectToCanonicalSpelling(t *testing.T) {
	t.Parallel()
	locations := map[string]string{"/%7Eu/pay": "/~u/pay", "/pay?q=a+b": "/pay?q=a%20b", "/pay?": "/pay"}
	up, p := startBoth(t, memory(), redirecting(locations, created), wholeSite)
	for from, to := range locations {
		req := request{key: newKey(), body: unique("payment")}
		root := p.twice(t, req.to(from), 307)
		p.twice(t, req.to(to), 201)
		p.send(t, req.to(from)).replays(t, root)
		up.executed(t, req.body, 2)
	}
}
