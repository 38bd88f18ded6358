package keys

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests which requests have the same fingerprint.

func TestFingerprintEquivalence(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: all, path: "/{rest...}"}
  - {name: off, path: "/off/{rest...}", fingerprint: {enabled: false}}
  - {name: parts, path: "/parts/{rest...}", fingerprint: {parts: [method, query]}}
  - {name: headers, path: "/headers/{rest...}", fingerprint: {headers: [X-Mode, Content-Type]}}`)
	executions := 0
	for _, tc := range fingerprintPairs() {
		t.Run(tc.name, func(t *testing.T) {
			first, second := tc.first, tc.second
			first.Key = harness.NewKey()
			second.Key = first.Key
			response := p.Send(t, first).WantFresh(t, 201)
			executions++
			if got := up.Last(t).Target; got != first.Target {
				t.Errorf("upstream got target %q, want %q", got, first.Target)
			}
			again := p.Send(t, second)
			if tc.same {
				again.WantReplayOf(t, response)
			} else {
				again.WantRejected(t, 422, "key_reuse")
			}
			p.Send(t, first).WantReplayOf(t, response)
			up.WantExecutions(t, executions)
		})
	}
}

type requestPair struct {
	name          string
	first, second harness.Request
	same          bool
}

func fingerprintPairs() []requestPair {
	target := func(name, a, b string, same bool) requestPair {
		return requestPair{name, harness.Request{Target: a}, harness.Request{Target: b}, same}
	}
	all := []requestPair{
		target("reordered parameters", "/p?a=1&b=2", "/p?b=2&a=1", true),
		target("reordered values of one parameter", "/p?t=a&t=b", "/p?t=b&t=a", false),
		target("interleaved parameters", "/p?a=1&b=2&a=3", "/p?b=2&a=1&a=3", true),
		target("names without values", "/p?a&b", "/p?b&a", true),
		target("missing parameter", "/p?a=1", "/p", false),
		target("extra empty value", "/p?a=1", "/p?a=1&a=", false),
		target("different name", "/p?a=1", "/p?b=1", false),
		target("names differ in case", "/p?a=1", "/p?A=1", false),
		target("encoded separator", "/p?a=1&b=2", "/p?a=1%26b=2", false),
		target("encoded equals sign", "/p?a%3D1", "/p?a=1", false),
		target("query moved into path", "/x?b=1", "/xb=1", false),
		target("query moved into path, encoded", "/x?b=1", "/x%3Fb=1", false),
		target("path moved into query", "/x/y?z", "/x?y/z", false),
		target("unparsable: semicolon", "/p?a=1;b=2", "/p?a=1", false),
		target("unparsable: different values", "/p?a=1;b=2", "/p?a=1;b=3", false),
		target("unparsable: different invalid escapes", "/p?a=%zz", "/p?a=%zy", false),
		target("unparsable: invalid escape removed", "/p?a=%zz&b=2", "/p?b=2", false),
		target("unparsable: identical", "/p?a=%zz&b=1;2", "/p?a=%zz&b=1;2", true),
		target("paths differ in case", "/p/a", "/p/A", false),
		target("encoded slash", "/p/a%2Fb", "/p/a/b", false),
		target("different path", "/p/1", "/p/2", false),

		target("off: different query", "/off/p?a=1", "/off/p?a=2", true),
		{"off: different body", harness.Request{Target: "/off/p", Body: "a"}, harness.Request{Target: "/off/p", Body: "b"}, true},
		{"parts: different body", harness.Request{Target: "/parts/p?a=1", Body: "a"}, harness.Request{Target: "/parts/p?a=1", Body: "b"}, true},
		target("parts: different path", "/parts/p?a=1", "/parts/q?a=1", true),
		target("parts: different query", "/parts/p?a=1", "/parts/p?a=2", false),
		{"parts: different method", harness.Request{Target: "/parts/p"}, harness.Request{Target: "/parts/p", Method: "PUT"}, false},
	}
	return append(append(all, headerPairs()...), bodyPairs()...)
}

func headerPairs() []requestPair {
	header := func(name, target string, a, b []string, same bool) requestPair {
		return requestPair{name, harness.Request{Target: target, Header: a}, harness.Request{Target: target, Header: b}, same}
	}
	return []requestPair{
		header("per-attempt headers", "/p", []string{"Date: Tue, 15 Nov 1994 08:12:31 GMT", "User-Agent: a/1", "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "X-Forwarded-For: 1.2.3.4", "X-Request-Id: 1", "X-Stainless-Retry-Count: 0"},
			[]string{"User-Agent: b/2", "traceparent: 00-1af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "X-Forwarded-For: 5.6.7.8", "X-Request-Id: 2", "X-Stainless-Retry-Count: 1", "Accept: */*"}, true),
		header("configured header differs", "/headers/p", []string{"X-Mode: live"}, []string{"X-Mode: test"}, false),
		header("configured header missing", "/headers/p", []string{"X-Mode: live"}, nil, false),
		header("configured header repeated", "/headers/p", []string{"X-Mode: a", "X-Mode: b"}, []string{"X-Mode: a, b"}, false),
		header("values swapped between configured headers", "/headers/p", []string{"X-Mode: a", "Content-Type: b"}, []string{"X-Mode: b", "Content-Type: a"}, false),
		header("other headers differ", "/headers/p", []string{"X-Mode: live", "X-Other: 1"}, []string{"X-Other: 2", "x-mode: live"}, true),
	}
}

func bodyPairs() []requestPair {
	body := func(name, a, b string, same bool) requestPair {
		return requestPair{name, harness.Request{Target: "/p", Body: a}, harness.Request{Target: "/p", Body: b}, same}
	}
	long := strings.Repeat("x", 500_000)
	return []requestPair{
		body("extra space in body", `{"a":1}`, `{"a": 1}`, false),
		body("empty body and newline", "", "\n", false),
		body("last byte of long body differs", long+"a", long+"b", false),
		body("body with extra byte", long, long+"x", false),
		body("NUL bytes", "\x00", "\x00\x00", false),
	}
}

// TestEquivalentPathsAreGuarded verifies that a request is guarded no matter how its path is
// spelled, and that the upstream receives the original spelling.
func TestEquivalentPathsAreGuarded(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: payments, path: /api/payments}
  - {name: order, path: "/api/orders/{id}"}`)
	executions := 0
	for _, target := range []string{
		"/api/payments", "//api/payments", "/api//payments", "///api///payments", "/api/%70ayments", "/%61pi/payments",
		"/x/../api/payments", "/./api/payments", "/api/./payments", "/api/x/../payments", "/../api/payments", "/api/payments/", "/api/payments//",
		"/api/payments/.", "/%2e%2e/api/payments", "/api/%2e/payments", "/api%2Fpayments", "/api/payments?", "/api/payments?a=%2F;b=%zz&&//",
		"/api/orders/a%2Fb", "/api/orders/a%20b", "/api/orders/caf%C3%A9", "/api/orders/1/", "/api/orders/a;v=1", "/api/orders/a+b:c@d!$&'()*,=~",
		`/api/orders/a"b|c^d`, "/api/orders/caf\xc3\xa9",
	} {
		t.Run(target, func(t *testing.T) {
			p.Send(t, harness.Request{Target: target}).WantRejected(t, 400, "missing_key")
			up.WantExecutions(t, executions)
			req := harness.Request{Target: target, Key: harness.NewKey()}
			first := p.Send(t, req).WantFresh(t, 201)
			executions++
			if got := up.Last(t).Target; got != target {
				t.Errorf("upstream got target %q, want %q", got, target)
			}
			p.Send(t, req).WantReplayOf(t, first)
			up.WantExecutions(t, executions)
		})
	}
}

// TestResumableUploadPartsAreDistinct verifies that two parts of an upload are different requests
// even if their bodies are identical.
func TestResumableUploadPartsAreDistinct(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: uploads, path: /upload, missing_header: derive, key_from: [{fingerprint: 1h}], identity_header: X-Account}`})
	part := func(key, header string) harness.Request {
		return harness.Request{Method: "PUT", Target: "/upload", Key: key, Header: append(harness.AccountHeader(), header), Body: "00000"}
	}
	p.SendAndReplay(t, part("", "Content-Range: bytes 0-4/10"), 201)
	p.SendAndReplay(t, part("", "Content-Range: bytes 5-9/10"), 201)
	p.SendAndReplay(t, part("", "Upload-Offset: 5"), 201)
	up.WantExecutions(t, 3)
	p.SendAndReplay(t, part("one", "Content-Range: bytes 0-4/10"), 201)
	p.Send(t, part("one", "Content-Range: bytes 5-9/10")).WantRejected(t, 422, "key_reuse")
	up.WantExecutions(t, 4)
}

func TestMethodOverrideHeader(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: items, path: "/items/{id}", methods: [DELETE]}`})
	for i, method := range []string{"POST", "GET"} {
		r := harness.Request{Method: method, Target: "/items/1", Header: []string{"X-HTTP-Method-Override: DELETE"}}
		p.Send(t, r).WantRejected(t, 400, "missing_key")
		r.Key = harness.NewKey()
		p.SendAndReplay(t, r, 201)
		up.WantExecutions(t, 2*i+1)
		r.Header = nil
		p.Send(t, r).WantFresh(t, 201)
		up.WantExecutions(t, 2*i+2)
	}
}
