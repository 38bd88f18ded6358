package compat

import (
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests what this version does with the entries of 0.3.0.

func TestOldRecordsAreReplayed(t *testing.T) {
	t.Parallel()
	const compression = ", compress_above: 64B"
	encryption := ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"
	for name, settings := range map[string]struct{ both, old string }{
		"plain":                    {},
		"compressed":               {old: compression},
		"encrypted":                {both: encryption},
		"compressed and encrypted": {both: encryption, old: compression},
	} {
		t.Run(name, func(t *testing.T) {
			harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
				s.YAML += settings.both
				testRecords(t, startPair(t, harness.Config{Store: s, Routes: sharedRoutes}, settings.old))
			})
		})
	}
}

func testRecords(t *testing.T, p pair) {
	for name, handler := range map[string]harness.Handler{
		"small":        harness.Created,
		"compressible": respond("text/plain", []byte(strings.Repeat("paid", 10_000))),
		"in parts":     respond("application/zip", harness.RandomBody(1, partsSize)),
		"SSE":          respond("text/event-stream", []byte(strings.Repeat("data: token\n\n", 100_000))),
	} {
		t.Run(name, func(t *testing.T) {
			req := payment()
			first := p.sendWith(t, p.old, req, handler).WantFresh(t, 201)
			p.current.Send(t, req).WantReplayOf(t, first)
			p.current.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "replay_scope")
			p.current.Send(t, at("/pay?a=2", req)).WantRejected(t, 422, "key_reuse")
			p.old.Send(t, req).WantReplayOf(t, first) // a replay does not convert the record
			p.up.WantBodyExecutions(t, req.Body, 1)

			req = payment()
			first = p.sendWith(t, p.current, req, handler).WantFresh(t, 201)
			wantUnreadable(t, p.old.Send(t, req))
			p.current.Send(t, req).WantReplayOf(t, first)
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
	}
	t.Run("redirect chain", func(t *testing.T) {
		req := request("")
		for _, target := range []string{"/hops/1", "/hops/2", "/hops/3"} {
			first := p.old.Send(t, at(target, req))
			p.current.Send(t, at(target, req)).WantReplayOf(t, first)
		}
		p.up.WantBodyExecutions(t, req.Body, 3)
	})
}

// After a hop got 401, the client may repeat the chain with a refreshed token. The entry that allows this is
// named after the hash of the original credentials.
func TestOldChainAcceptsRefreshedToken(t *testing.T) {
	forEachStore(t, sharedRoutes, func(t *testing.T, p pair) {
		for name, challenger := range map[string]*harness.ControlledProxy{"401 before the upgrade": p.old, "401 after the upgrade": p.current} {
			t.Run(name, func(t *testing.T) {
				req := request("/hops/2")
				refreshed := withOtherCredentials(req)
				p.old.Send(t, req).WantFresh(t, 307)
				p.current.Send(t, refreshed).WantRejected(t, 409, "replay_scope")
				p.sendWith(t, challenger, at("/hops/3", req), harness.Text(401, "expired")).WantFresh(t, 401)
				if res := p.current.Send(t, refreshed); res.Status != 307 {
					t.Fatalf("want the recorded 307; the response:\n%s", res)
				}
				if challenger == p.current { // 0.3.0 looks for the longer hash
					p.old.Send(t, refreshed).WantRejected(t, 409, "replay_scope")
				}
				p.current.SendAndReplay(t, at("/hops/3", refreshed), 201)
				p.up.WantBodyExecutions(t, req.Body, 3)
			})
		}
	})
}

func TestOldClaimsAreRespected(t *testing.T) {
	forEachStore(t, sharedRoutes, func(t *testing.T, p pair) {
		req := payment()
		running, gate := p.begin(t, p.old, req)
		p.current.Send(t, req).WantRejected(t, 409, "in_progress")
		gate.Open()
		first := running.Wait(t).WantFresh(t, 201)
		p.current.Send(t, req).WantReplayOf(t, first)
		p.up.WantExecutions(t, 1)
	})
}

// TestOldStreamIsFollowed reads the first part of a stream while 0.3.0 is still recording it.
func TestOldStreamIsFollowed(t *testing.T) {
	forEachStore(t, sharedRoutes, func(t *testing.T, p pair) {
		gate, client := harness.NewGate(t), harness.HTTPClients(t)["HTTP/1.1"]
		p.up.SetHandler(harness.TwoEvents("text/event-stream", gate))
		req := harness.Request{Target: "/wait", Key: harness.NewKey()}
		var streams []io.Reader
		for _, proxy := range []*harness.ControlledProxy{p.old, p.current} {
			body, got := proxy.Post(t.Context(), t, client, req).Body, make([]byte, len("one\n\n"))
			if _, err := io.ReadFull(body, got); err != nil || string(got) != "one\n\n" {
				t.Fatalf("got %q and error %v, want the first event", got, err)
			}
			streams = append(streams, body)
		}
		gate.Open()
		for _, body := range streams {
			if got, err := io.ReadAll(body); err != nil || string(got) != "two\n\n" {
				t.Errorf("got %q and error %v, want the second event", got, err)
			}
		}
		p.up.WantExecutions(t, 1)
	})
}

func TestOldUnknownOutcomesAreRecovered(t *testing.T) {
	forEachStore(t, sharedRoutes, func(t *testing.T, p pair) {
		t.Run("list and resolve", func(t *testing.T) {
			req := p.lose(t, p.old, payment())
			p.current.Send(t, req).WantRejected(t, 409, "outcome_unknown")
			if got, want := describeUnknown(t, p.current), describeUnknown(t, p.old); !maps.Equal(got, want) {
				t.Errorf("got key %v, want %v", got, want)
			}
			wantOK(t, resolveOnlyUnknown(t, p.current, `"response": {"status": 202}`))
			if res := p.current.Send(t, req); res.Status != 202 {
				t.Errorf("want the operator's 202; the response:\n%s", res)
			}
			p.current.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "replay_scope")
			p.current.Send(t, at("/pay?a=2", req)).WantRejected(t, 422, "key_reuse")
			wantUnreadable(t, p.old.Send(t, req))
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
		t.Run("resend", func(t *testing.T) {
			p.old.Send(t, request("/resend")).WantFresh(t, 201) // only 0.3.0 sees the evidence
			req := p.lose(t, p.old, request("/resend"))
			id := p.up.Last(t).Header.Get(operationHeader)
			p.current.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "outcome_unknown")
			p.current.SendAndReplay(t, req, 201)
			if got := p.up.Last(t).Header.Get(operationHeader); got != id {
				t.Errorf("the resend has operation ID %q, want %q", got, id)
			}
			p.up.WantBodyExecutions(t, req.Body, 2)
		})
		t.Run("reconcile", func(t *testing.T) {
			req := p.lose(t, p.old, request("/reconcile"))
			p.current.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "outcome_unknown")
			harness.Eventually(t, "the lookup's result", func() bool { return string(p.current.Send(t, req).Body) == req.Body })
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
	})
}

// describeUnknown returns the details of the single unknown outcome on the payments route, without its TTL.
func describeUnknown(t *testing.T, p *harness.ControlledProxy) map[string]any {
	t.Helper()
	keys := p.ListKeys(t, "state=unknown&route=payments")
	if len(keys) != 1 {
		t.Fatalf("got unknown outcomes %+v, want one", keys)
	}
	details := harness.DecodeControl[map[string]any](t, p.Call(t, "GET", "/api/keys/"+keys[0].Hash, ""), 200, "")
	delete(details, "ttl_left_seconds")
	return details
}

// TestCrashedClaims kills both versions during requests, and retries each request on the other. Only a crash
// leaves an unknown outcome on a route that releases keys, and only this version takes over the other's.
func TestCrashedClaims(t *testing.T) {
	const routes = sharedRoutes + "\n  - {name: webhook, path: /webhook, " + failOpenWebhook + "}"
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		p := startPair(t, harness.Config{Store: s, Routes: routes, Defaults: "lease: " + harness.ShortLease.String()}, "")
		crash := func(proxy *harness.ControlledProxy) []harness.Request {
			requests := []harness.Request{payment(), request("/release"), request("/webhook")}
			for _, req := range requests {
				p.begin(t, proxy, req)
			}
			proxy.Kill()
			proxy.Relaunch()
			return requests
		}
		onOld, onCurrent := crash(p.old), crash(p.current)
		for _, req := range onCurrent {
			p.old.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown")
		}
		p.current.SendUntilFinal(t, onOld[0]).WantRejected(t, 409, "outcome_unknown")
		p.up.WantExecutions(t, 6)
		for _, req := range onOld[1:] {
			p.current.SendUntilFinal(t, req).WantFresh(t, 201)
		}
		p.up.WantExecutions(t, 8)
	})
}

// The cookies in a record of 0.3.0 go only to the original session, and never to a CSRF token alone.
func TestOldCookiesStayBound(t *testing.T) {
	const routes = `  - {name: signup, path: /signup, preset: form, key_from: [{fingerprint: 1h}], identity: {from: [{form: token}]}}`
	const original = "_ga=1; session=0123456789abcdef"
	forEachStore(t, routes, func(t *testing.T, p pair) {
		p.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			w.Header().Set("Set-Cookie", "session=fedcba9876543210; HttpOnly")
			harness.Created(w, r)
		})
		submit := func(proxy *harness.ControlledProxy, token, cookies string) *harness.Response {
			req := harness.FormRequest("/signup", "token="+token)
			req.Header = append(req.Header, "Cookie: "+cookies)
			return proxy.Send(t, req)
		}
		ann, bob := harness.Unique("ann"), harness.Unique("bob")
		first := submit(p.old, ann, original).WantFresh(t, 201)
		submit(p.current, ann, original).WantReplayOf(t, first)
		submit(p.current, ann, "_ga=2; session=0123456789abcdef").WantReplayOf(t, first)
		for _, cookies := range []string{"", "_ga=1", "_ga=1; session=0123456789abcdee"} {
			if res := submit(p.current, ann, cookies); res.Status != 201 || res.Get("Set-Cookie")+res.Get("Idempotency-Cookie-Digest") != "" {
				t.Errorf("cookies %q: got %s, want a replay without Set-Cookie", cookies, res)
			}
		}
		submit(p.old, bob, "").WantFresh(t, 201)
		if res := submit(p.current, bob, ""); res.Get("Set-Cookie") != "" {
			t.Errorf("no cookies: got %s, want a replay without Set-Cookie", res)
		}
		p.up.WantExecutions(t, 2)
	})
}
