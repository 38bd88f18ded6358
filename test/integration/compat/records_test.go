package compat

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestRecordsAreReplayed(t *testing.T) {
	forEachPair(t, sharedConfig, testRecords)
}

func TestEncryptedRecordsAreReplayed(t *testing.T) {
	cfg := sharedConfig
	cfg.Store.YAML = ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"
	forEachPair(t, cfg, testRecords)
}

func testRecords(t *testing.T, p pair) {
	for name, handler := range map[string]harness.Handler{
		"small":        harness.Created,
		"compressible": respond("text/plain", []byte(strings.Repeat("paid", 10_000))),
		"in parts":     respond("application/zip", harness.RandomBody(1, partsSize)),
		"SSE":          respond("text/event-stream", []byte(strings.Repeat("data: token\n\n", 100_000))),
		"server error": harness.Text(500, "failed"),
	} {
		t.Run(name, func(t *testing.T) {
			req := payment()
			first := p.sendWith(t, p.writer, req, handler)
			p.reader.Send(t, req).WantReplayOf(t, first)
			p.reader.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "replay_scope")
			p.reader.Send(t, at("/pay?a=2", req)).WantRejected(t, 422, "key_reuse")
			p.writer.Send(t, req).WantReplayOf(t, first)
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
	}
	if keys := p.reader.ListKeys(t, "state=completed&route=payments"); len(keys) != 5 {
		t.Errorf("got completed keys %+v, want 5", keys)
	}
	if n := p.reader.PurgeKeys(t, "route=payments"); n != 5 {
		t.Errorf("the purge removed %d keys, want 5", n)
	}
	if keys := p.writer.ListKeys(t, ""); len(keys) != 0 {
		t.Errorf("got keys %+v after the purge, want none", keys)
	}
}

func TestRecordedErrorsAreReplayed(t *testing.T) {
	cfg := harness.Config{Routes: harness.PaymentsRoute, Defaults: "reference: {json: /id}, error_if: [{json: /error}]"}
	forEachPair(t, cfg, func(t *testing.T, p pair) {
		for _, status := range []int{200, 402, 500} {
			req := request("/pay")
			first := p.sendWith(t, p.writer, req, harness.Text(status, `{"error": "failed"}`))
			p.reader.Send(t, req).WantReplayOf(t, first)
			p.wantSameDetails(t, "failed=true")
			p.reader.PurgeKeys(t, "route=payments")
			p.up.WantBodyExecutions(t, req.Body, 1)
		}
	})
}

func TestRedirectChainsAreShared(t *testing.T) {
	forEachPair(t, sharedConfig, func(t *testing.T, p pair) {
		t.Run("alternating hops", func(t *testing.T) {
			req := request("")
			both := []*harness.ControlledProxy{p.writer, p.reader}
			for i, target := range []string{"/hops/1", "/hops/2", "/hops/3"} {
				first := both[i%2].Send(t, at(target, req))
				both[1-i%2].Send(t, at(target, req)).WantReplayOf(t, first)
			}
			p.up.WantBodyExecutions(t, req.Body, 3)
		})
		// After a hop got 401, the client may repeat the chain with a refreshed token.
		t.Run("refreshed token", func(t *testing.T) {
			req := request("/hops/2")
			refreshed := withOtherCredentials(req)
			p.writer.Send(t, req).WantFresh(t, 307)
			p.reader.Send(t, refreshed).WantRejected(t, 409, "replay_scope")
			p.sendWith(t, p.writer, at("/hops/3", req), harness.Text(401, "expired")).WantFresh(t, 401)
			if res := p.reader.Send(t, refreshed); res.Status != 307 {
				t.Fatalf("want the recorded 307; the response:\n%s", res)
			}
			p.reader.SendAndReplay(t, at("/hops/3", refreshed), 201)
			p.up.WantBodyExecutions(t, req.Body, 3)
		})
	})
}

// The cookies in a record of the other version go only to the original session, and never to a CSRF
// token alone.
func TestCookiesStayBound(t *testing.T) {
	const routes = `  - {name: signup, path: /signup, preset: form, key_from: [{fingerprint: 1h}], identity: {from: [{form: token}]}}`
	const original = "_ga=1; session=0123456789abcdef"
	forEachPair(t, harness.Config{Routes: routes}, func(t *testing.T, p pair) {
		p.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			w.Header().Set("Set-Cookie", "session=fedcba9876543210; HttpOnly")
			harness.Created(w, r)
		})
		submit := func(proxy *harness.ControlledProxy, token, cookies string) *harness.Response {
			req := harness.FormRequest("/signup", "token="+token)
			req.Header = append(req.Header, "Cookie: "+cookies)
			return proxy.Send(t, req)
		}
		ann := harness.Unique("ann")
		bob := harness.Unique("bob")
		first := submit(p.writer, ann, original).WantFresh(t, 201)
		submit(p.reader, ann, original).WantReplayOf(t, first)
		submit(p.reader, ann, "_ga=2; session=0123456789abcdef").WantReplayOf(t, first)
		for _, cookies := range []string{"", "_ga=1", "_ga=1; session=0123456789abcdee"} {
			if res := submit(p.reader, ann, cookies); res.Status != 201 || res.Get("Set-Cookie")+res.Get("Idempotency-Cookie-Digest") != "" {
				t.Errorf("cookies %q: got %s, want a replay without Set-Cookie", cookies, res)
			}
		}
		submit(p.writer, bob, "").WantFresh(t, 201)
		if res := submit(p.reader, bob, ""); res.Get("Set-Cookie") != "" {
			t.Errorf("no cookies: got %s, want a replay without Set-Cookie", res)
		}
		p.up.WantExecutions(t, 2)
	})
}
