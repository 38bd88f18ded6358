package lifecycle

import (
	"bytes"
	"fmt"
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// redirecting returns a handler that looks up the request's target in locations and responds with a
// 307 redirect to the resulting URL. Requests for any other target are passed to the final handler.
func redirecting(locations map[string]string, final harness.Handler) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		location, ok := locations[r.Target]
		if !ok {
			final(w, r)
			return
		}
		w.Header().Set("Location", location)
		w.Header().Set("Set-Cookie", "step=1")
		harness.Text(307, "moved")(w, r)
	}
}

func addingSlash(final harness.Handler) harness.Handler {
	return redirecting(map[string]string{"/pay": "/pay/"}, final)
}

// withTarget returns a copy of r with the given target.
func withTarget(r harness.Request, target string) harness.Request {
	r.Target = target
	return r
}

// withToken returns a copy of r with a bearer token as its only header.
func withToken(r harness.Request, token string) harness.Request {
	r.Header = []string{"Authorization: Bearer " + token}
	return r
}

const catchAllRoute = `  - {name: payments, path: /}`

func TestRedirectContinuesOperation(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), redirecting(map[string]string{
		"/pay":  "http://service.example/pay/",
		"/pay/": "../v2/a b?y=1&x=%7e#top",
	}, harness.Created), catchAllRoute)
	req := withToken(harness.Request{Key: harness.NewKey(), Body: "amount=1"}, "a")
	last := withTarget(req, "/v2/a%20b?y=1&x=~")

	root := p.SendAndReplay(t, req, 307)
	// the client may not skip a hop of the redirect chain
	p.Send(t, last).WantRejected(t, 422, "key_reuse")
	p.Send(t, withToken(withTarget(req, "/pay/"), "b")).WantRejected(t, 409, "replay_scope")
	middle := p.SendAndReplay(t, withTarget(req, "/pay/"), 307)
	p.SendAndReplay(t, last, 201)

	p.Send(t, req).WantReplayOf(t, root)
	p.Send(t, withTarget(req, "/pay/")).WantReplayOf(t, middle)
	p.Send(t, withTarget(req, "/refund")).WantRejected(t, 422, "key_reuse")
	p.Send(t, withToken(req, "b")).WantRejected(t, 409, "replay_scope")
	p.Send(t, withToken(last, "b")).WantRejected(t, 409, "replay_scope")
	last.Body = "amount=2"
	p.Send(t, last).WantRejected(t, 422, "key_reuse")
	up.WantExecutions(t, 3)
}

func TestConcurrentHopExecutesOnce(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, addingSlash(harness.Gated(g, harness.Created)))
		// With fingerprints disabled, only the target distinguishes the hops of a redirect chain.
		// The additional hops don't count toward the key quota.
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: catchAllRoute, Defaults: "in_flight: wait, in_flight_wait: 1m, fingerprint: {enabled: false}, max_live_keys_per_scope: 1"}
		a, b := harness.Start(t, cfg), harness.Start(t, cfg)
		req := harness.Request{Key: harness.NewKey()}
		a.SendAndReplay(t, req, 307)
		var all []harness.Pending
		for range 8 {
			all = append(all, a.SendAsync(withTarget(req, "/pay/")), b.SendAsync(withTarget(req, "/pay/")))
		}
		g.AwaitArrival(t)
		a.AwaitInFlight(t, 8)
		b.AwaitInFlight(t, 8)
		g.Open()
		for _, one := range all {
			if res := one.Wait(t); res.Status != 201 {
				t.Errorf("got\n%s\nwant a 201", res)
			}
		}
		up.WantExecutions(t, 2)
	})
}

func TestRedirectLoopsAndLimit(t *testing.T) {
	t.Parallel()
	locations := map[string]string{"/a": "/b", "/b": "/a", "/self": "http://service.example:80/self"}
	for i := range 6 {
		locations[fmt.Sprint("/", i)] = fmt.Sprint("/", i+1)
	}
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), redirecting(locations, harness.Created), catchAllRoute)

	p.SendAndReplay(t, harness.Request{Target: "/self", Key: harness.NewKey()}, 307)
	loop := harness.Request{Target: "/a", Key: harness.NewKey()}
	first := p.SendAndReplay(t, loop, 307)
	p.SendAndReplay(t, withTarget(loop, "/b"), 307)
	p.Send(t, loop).WantReplayOf(t, first)
	up.WantExecutions(t, 3)

	long := harness.Request{Key: harness.NewKey(), Body: "long"}
	for i := range 6 {
		p.SendAndReplay(t, withTarget(long, fmt.Sprint("/", i)), 307)
	}
	p.Send(t, withTarget(long, "/6")).WantRejected(t, 422, "key_reuse")
	up.WantBodyExecutions(t, "long", 6)
}

func TestRedirectToAnotherOriginReleasesKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, catchAllRoute)
	for _, location := range []string{"https://service.example/pay?a=1", "//www.service.example/pay?a=1"} {
		req := harness.Request{Target: "/pay?a=1", Key: harness.NewKey(), Body: harness.Unique("payment")}
		up.SetHandler(redirecting(map[string]string{req.Target: location}, harness.Created))
		p.Send(t, req).WantFresh(t, 307)
		up.SetHandler(harness.Created)
		p.SendAndReplay(t, req, 201)
		up.WantBodyExecutions(t, req.Body, 2)
	}
}

// TestRootOutlivesItsHop verifies that the record of the first redirect is kept for as long as the
// next hop's record. A client that has cached the redirect retries only the last hop and must
// still get a replay.
func TestRootOutlivesItsHop(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up, p := harness.StartWithUpstream(t, s, redirecting(map[string]string{"/old": "/new"}, harness.Created), `
  - {name: old, path: /old, ttl: 5s}
  - {name: new, path: /new}`)
		req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
		p.Send(t, withTarget(req, "/old")).WantFresh(t, 307)
		first := p.Send(t, withTarget(req, "/new")).WantFresh(t, 201)
		p.AwaitExpiry(t, harness.Request{Target: "/old?other", Key: harness.NewKey()})
		p.Send(t, withTarget(req, "/new")).WantReplayOf(t, first)
		up.WantBodyExecutions(t, req.Body, 2)
	})
}

// The claim finds the recorded redirect, and then a second read fails. The key is known to exist,
// so a route that fails open must not forward the request.
func TestFailedReadAfterRedirectDoesNotPassThrough(t *testing.T) {
	t.Parallel()
	for entry, c := range map[string]struct{ target, token string }{"hop": {"/pay/", "old"}, "challenge": {"/pay", "new"}} {
		t.Run(entry, func(t *testing.T) {
			t.Parallel()
			store := harness.RedisStore(t)
			shim := testenv.NewShim(store.Addr)
			if entry == "hop" { // its record is too small to be compressed
				shim.OnReply = func(reply []byte) bool { return !bytes.Contains(reply, []byte("the receipt")) }
			} else {
				shim.OnRequest = func(request []byte) bool { return !bytes.Contains(request, []byte(".challenge.")) }
			}
			if err := shim.Listen(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(shim.Close)
			up, p := harness.StartWithUpstream(t, store.Via(shim.Addr(), harness.StoreTimeout), addingSlash(harness.Text(201, "the receipt")),
				"  - {name: payments, path: /, on_store_failure: pass-through}")
			req := withToken(harness.Request{Key: harness.NewKey()}, "old")
			p.Send(t, req).WantFresh(t, 307)
			p.Send(t, withTarget(req, "/pay/")).WantFresh(t, 201)

			retry := p.Send(t, withTarget(withToken(req, c.token), c.target))
			up.WantExecutions(t, 2)
			retry.WantRejected(t, 503, "store_unavailable")
		})
	}
}

func TestTokenRefreshAfterRedirect(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), addingSlash(harness.Text(401, "")), catchAllRoute)
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, withToken(req, "old")).WantFresh(t, 307)
	p.Send(t, withTarget(withToken(req, "old"), "/pay/")).WantFresh(t, 401)

	up.SetHandler(addingSlash(harness.Created))
	res := p.Send(t, withToken(req, "new"))
	if res.Status != 307 || res.Get("Location") != "/pay/" || res.Get("Set-Cookie") != "" || len(res.Body) > 0 {
		t.Fatalf("got\n%s\nwant the redirect without cookies or body", res)
	}
	p.SendAndReplay(t, withTarget(withToken(req, "new"), "/pay/"), 201)
	p.Send(t, withTarget(withToken(req, "old"), "/pay/")).WantRejected(t, 409, "replay_scope")
	up.WantExecutions(t, 3)
}

func TestControlAPIFollowsRedirects(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, addingSlash(harness.DropConnection()))
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: catchAllRoute})
		req := harness.Request{Key: harness.NewKey()}
		redirect := p.Send(t, req).WantFresh(t, 307)
		root := p.ListKeys(t, "state=completed")[0]
		p.Send(t, withTarget(req, "/pay/")).WantRejected(t, 502, "upstream_failed")

		if got := harness.DecodeControl[harness.KeyInfo](t, p.Call(t, "GET", "/api/keys/"+root.Hash, ""), 200, ""); got.State != "unknown" {
			t.Errorf("control API: got %+v, want unknown", got)
		}
		if n := p.PurgeKeys(t, "state=completed"); n != 0 {
			t.Errorf("purged %d ancestors of a held hop, want 0", n)
		}
		p.Send(t, withTarget(req, "/pay/")).WantRejected(t, 409, "outcome_unknown")

		harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, root, ""), 200, "")
		up.SetHandler(addingSlash(harness.Created))
		p.Send(t, req).WantReplayOf(t, redirect)
		p.SendAndReplay(t, withTarget(req, "/pay/"), 201)
		if got := harness.DecodeControl[harness.KeyInfo](t, p.Call(t, "GET", "/api/keys/"+root.Hash, ""), 200, ""); got.Status != 201 {
			t.Errorf("control API: got %+v, want 201", got)
		}
		up.WantExecutions(t, 3)
		if n := p.PurgeKeys(t, "state=completed"); n != 2 {
			t.Errorf("purged %d entries, want 2 (the whole chain)", n)
		}
	})
}

func TestRedirectThatSortsQuery(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), redirecting(map[string]string{"/pay?b=1&a=2": "?a=2&b=1"}, harness.Created), catchAllRoute)
	req := harness.Request{Key: harness.NewKey()}
	p.SendAndReplay(t, withTarget(req, "/pay?b=1&a=2"), 307)
	p.SendAndReplay(t, withTarget(req, "/pay?a=2&b=1"), 201)
	up.WantExecutions(t, 2)
}

// TestUnauthorizedDoesNotExposeLaterHops verifies that after a 401, a client with different
// credentials can replay only the redirects that were recorded with the rejected credentials. Later
// hops remain protected by replay_scope.
func TestUnauthorizedDoesNotExposeLaterHops(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), addingSlash(harness.Text(401, "")), catchAllRoute)
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, withToken(req, "old")).WantFresh(t, 307)
	p.Send(t, withTarget(withToken(req, "old"), "/pay/")).WantFresh(t, 401)

	up.SetHandler(redirecting(map[string]string{"/pay/": "/receipt"}, harness.Created))
	p.Send(t, withTarget(withToken(req, "new"), "/pay/")).WantFresh(t, 307)
	p.Send(t, withTarget(withToken(req, "stranger"), "/pay/")).WantRejected(t, 409, "replay_scope")
	p.Send(t, withTarget(withToken(req, "stranger"), "/receipt")).WantRejected(t, 409, "replay_scope")
	p.SendAndReplay(t, withTarget(withToken(req, "new"), "/receipt"), 201)
	up.WantExecutions(t, 4)
}

func TestRedirectToCanonicalSpelling(t *testing.T) {
	t.Parallel()
	locations := map[string]string{"/%7Eu/pay": "/~u/pay", "/pay?q=a+b": "/pay?q=a%20b", "/pay?": "/pay"}
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), redirecting(locations, harness.Created), catchAllRoute)
	for from, to := range locations {
		req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
		root := p.SendAndReplay(t, withTarget(req, from), 307)
		p.SendAndReplay(t, withTarget(req, to), 201)
		p.Send(t, withTarget(req, from)).WantReplayOf(t, root)
		up.WantBodyExecutions(t, req.Body, 2)
	}
}

// TestHopAfterUnrecordedHop covers a client that follows an unrecorded redirect. A redirect may be
// unrecorded because it is streamed or because the store failed. The client's next request must get
// in_progress or outcome_unknown, depending on the state of the unrecorded hop. A key_reuse
// rejection would prompt the client to retry with a new key.
func TestHopAfterUnrecordedHop(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), addingSlash(harness.Gated(g, harness.Text(503, "unavailable"))), catchAllRoute)
	req := harness.Request{Key: harness.NewKey()}
	p.SendAndReplay(t, req, 307)
	middle := p.SendAsync(withTarget(req, "/pay/"))
	g.AwaitArrival(t)
	p.Send(t, withTarget(req, "/v2/pay")).WantRejected(t, 409, "in_progress")
	g.Open()
	middle.Wait(t)
	p.Send(t, withTarget(req, "/v2/pay")).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 2)
}
