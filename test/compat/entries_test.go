package compat

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const sharedRoutes = `
  - {name: payments, path: /pay, identity_header: X-Account, max_response_body: 4MiB}
  - {name: waiting, path: /wait, in_flight: wait, wait_timeout: 60s}
  - {name: events, path: /events, scope_by_route: true, missing_header: derive, key_from: [{json: /id}]}`

// partsSize is the size of a response that both versions store in several parts.
const partsSize = 2*harness.MiB + 1

func payment() harness.Request {
	return harness.Request{
		Target: "/pay?b=2&a=1", Key: harness.NewKey(), Body: harness.Unique("payment"),
		Header: []string{"X-Account: acme", "Authorization: Bearer " + harness.APIKey},
	}
}

// respond returns a handler that responds with 201, the given body, and a trailer.
func respond(contentType string, body []byte) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", contentType)
		w.Header().Set("Trailer", "X-Sum")
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write(body)
		w.Header().Set("X-Sum", "1")
	}
}

// A pair is two instances of different versions that share a store. The writer gets each request
// first, and the reader gets the retry.
type pair struct {
	up             *harness.Upstream
	writer, reader *harness.Proxy
}

// forEachDirection runs a test on Redis and PostgreSQL, once with each version as the writer.
// The settings in more are appended to the store section.
func forEachDirection(t *testing.T, routes, more string, test func(*testing.T, pair)) {
	t.Helper()
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		s.YAML += more
		for name, binaries := range map[string][2]string{"old to new": {oldBinary(), newBinary()}, "new to old": {newBinary(), oldBinary()}} {
			t.Run(name, func(t *testing.T) {
				up := harness.NewUpstream(t, harness.Created)
				cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: routes}
				test(t, pair{up, start(t, binaries[0], cfg), start(t, binaries[1], cfg)})
			})
		}
	})
}

func TestRecordsAreReplayed(t *testing.T) {
	t.Parallel()
	encryption := ", compress_above: 1KiB, encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"
	for name, more := range map[string]string{"plain": "", "compressed and encrypted": encryption} {
		t.Run(name, func(t *testing.T) { forEachDirection(t, sharedRoutes, more, testRecords) })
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
			p.up.SetHandler(handler)
			req := payment()
			first := p.writer.Send(t, req).WantFresh(t, 201)
			p.reader.Send(t, req).WantReplayOf(t, first)
			p.up.WantBodyExecutions(t, req.Body, 1)

			req.Body = harness.Unique("another payment")
			p.reader.Send(t, req).WantRejected(t, 422, "key_reuse")
		})
	}
	t.Run("derived key", func(t *testing.T) {
		p.up.SetHandler(harness.Created)
		req := event("/events")
		first := p.writer.Send(t, req).WantFresh(t, 201)
		p.reader.Send(t, req).WantReplayOf(t, first)
		p.up.WantBodyExecutions(t, req.Body, 1)
	})
}

// event returns a request that has a new ID in its JSON body, and no key header.
func event(target string) harness.Request {
	return harness.Request{Target: target, Header: []string{"Content-Type: application/json"}, Body: `{"id":"` + harness.Unique("event") + `"}`}
}

func TestClaimsAreRespected(t *testing.T) {
	forEachDirection(t, sharedRoutes, "", func(t *testing.T, p pair) {
		gate, req := harness.NewGate(t), payment()
		p.up.SetHandler(harness.Gated(gate, harness.Created))
		running := p.writer.SendAsync(req)
		gate.AwaitArrival(t)
		p.reader.Send(t, req).WantRejected(t, 409, "in_progress")
		gate.Open()
		first := running.Wait(t).WantFresh(t, 201)
		p.reader.Send(t, req).WantReplayOf(t, first)
		p.up.WantExecutions(t, 1)
	})
}

// TestRunningStreamIsFollowed reads the first part of a stream from one version while the other
// version is still recording the stream.
func TestRunningStreamIsFollowed(t *testing.T) {
	forEachDirection(t, sharedRoutes, "", func(t *testing.T, p pair) {
		gate, client := harness.NewGate(t), harness.HTTPClients(t)["HTTP/1.1"]
		p.up.SetHandler(harness.TwoEvents("text/event-stream", gate))
		req := harness.Request{Target: "/wait", Key: harness.NewKey()}
		var streams []io.Reader
		for _, proxy := range []*harness.Proxy{p.writer, p.reader} {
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

func TestUnknownOutcomesAreHeld(t *testing.T) {
	routes := sharedRoutes + "\n  - {name: crash, path: /crash, lease: " + harness.ShortLease.String() + "}"
	forEachDirection(t, routes, "", func(t *testing.T, p pair) {
		dropped, timedOut, crashed := payment(), payment(), harness.Request{Target: "/crash", Key: harness.NewKey()}
		p.up.SetHandler(harness.DropConnection())
		p.writer.Send(t, dropped).WantRejected(t, 502, "upstream_failed")
		p.up.SetHandler(harness.Text(504, "gateway timeout"))
		p.writer.Send(t, timedOut).WantFresh(t, 504)

		gate := harness.NewGate(t)
		p.up.SetHandler(harness.Gated(gate, harness.Created))
		p.writer.SendAsync(crashed)
		gate.AwaitArrival(t)
		p.writer.Kill()
		gate.Open()

		for _, req := range []harness.Request{dropped, timedOut, crashed} {
			p.reader.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown")
		}
		p.up.WantExecutions(t, 3)
	})
}

// A record that 0.2.0 writes or reads needs all of the original cookies. In no combination does a
// CSRF token alone obtain the session.
func TestCookiesStayBound(t *testing.T) {
	const routes = `  - {name: signup, path: /signup, preset: form, key_from: [{fingerprint: 1h}], identity: {from: [{form: token}]}}`
	const original = "_ga=1; session=0123456789abcdef"
	forEachDirection(t, routes, "", func(t *testing.T, p pair) {
		p.up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			w.Header().Set("Set-Cookie", "session=fedcba9876543210; HttpOnly")
			harness.Created(w, r)
		})
		submit := func(proxy *harness.Proxy, token, cookies string) *harness.Response {
			req := harness.FormRequest("/signup", "token="+token)
			req.Header = append(req.Header, "Cookie: "+cookies)
			return proxy.Send(t, req)
		}
		ann, bob := harness.Unique("ann"), harness.Unique("bob")
		first := submit(p.writer, ann, original).WantFresh(t, 201)
		submit(p.reader, ann, original).WantReplayOf(t, first)
		for _, cookies := range []string{"", "_ga=1", "_ga=1; session=0123456789abcdee", "_ga=2; session=0123456789abcdef"} {
			if res := submit(p.reader, ann, cookies); res.Status != 201 || res.Get("Set-Cookie")+res.Get("Idempotency-Cookie-Digest") != "" {
				t.Errorf("cookies %q: got %s, want a replay without Set-Cookie", cookies, res)
			}
		}
		submit(p.writer, bob, "").WantFresh(t, 201)
		if got, want := submit(p.reader, bob, "").Get("Set-Cookie") != "", p.writer.Binary == oldBinary(); got != want {
			t.Errorf("no cookies: Set-Cookie replayed = %v, want %v", got, want)
		}
		p.up.WantExecutions(t, 2)
	})
}
