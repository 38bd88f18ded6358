package policy_test

import (
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

func TestDescribeIdentifiesRequest(t *testing.T) {
	type info = policy.RequestInfo
	keyFrom := func(source policy.KeySource) func(*policy.Rule) {
		return func(r *policy.Rule) {
			r.Path, r.MissingHeader, r.KeyFrom = "/{id}", policy.MissingDerive, []policy.KeySource{source}
		}
	}
	traced := post("/a", "", "X-Request-Id: r")
	full, noPath, noID := info{Method: "POST", Path: "/a", RequestID: "r"}, info{Method: "POST", RequestID: "r"}, info{Method: "POST", Path: "/a"}
	for name, tc := range map[string]struct {
		change func(*policy.Rule)
		req    selector.Request
		want   info
	}{
		"plain":               {nil, traced, full},
		"query":               {nil, post("/a?token=secret", ""), noID},
		"path parameter":      {nil, post("/a;jsessionid=secret/b", ""), noID},
		"repeated request ID": {nil, post("/a", "", "X-Request-Id: r", "X-Request-Id: s"), full},
		"arbitrary method":    {nil, selector.Request{Method: "SECRET", Target: "/a", Header: headers()}, info{Method: "OTHER", Path: "/a"}},
		"configured method": {
			func(r *policy.Rule) { r.Methods = []string{"PURGE"} },
			selector.Request{Method: "PURGE", Target: "/a", Header: headers()},
			info{Method: "PURGE", Path: "/a"},
		},
		"unprintable": {nil, post("/\xff\u202e", "", "X-Request-Id: \x1b[2J\n"), info{Method: "POST", Path: "/\ufffd\ufffd", RequestID: "\ufffd[2J\ufffd"}},
		"truncated between characters": {
			nil, post("/"+strings.Repeat("é", 200), "", "X-Request-Id: "+strings.Repeat("r", 129)),
			info{Method: "POST", Path: "/" + strings.Repeat("é", 127), RequestID: strings.Repeat("r", 128)},
		},
		"redact_path":                   {func(r *policy.Rule) { r.RedactPath = true }, traced, noPath},
		"key in the path":               {keyFrom(policy.KeySource{Path: "id"}), traced, noPath},
		"part of the key in the path":   {keyFrom(policy.KeySource{All: []policy.KeyPart{{Path: "id"}, {JSON: "/a"}}}), traced, noPath},
		"request ID is the key":         {func(r *policy.Rule) { r.HeaderName = []string{"x-request-id"} }, traced, noID},
		"request ID is the derived key": {keyFrom(policy.KeySource{Header: "X-Request-ID"}), traced, noID},
		"request ID is the identity":    {func(r *policy.Rule) { r.IdentityHeader = "X-Request-Id" }, traced, noID},
		"key in the path is the reference": {
			func(r *policy.Rule) { keyFrom(policy.KeySource{Path: "id"})(r); r.Reference.Path = "id" },
			traced,
			info{Method: "POST", Path: "/a", RequestID: "r", Reference: "a", ReferenceSource: "path:id"},
		},
	} {
		if got := newRule(t, tc.change).Describe(tc.req); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}

func TestDescribeSelectsReference(t *testing.T) {
	selectors := map[string]selector.Selector{
		"header:x-ref": {Header: "X-Ref"}, "json:/ref": {JSON: "/ref"}, "query:ref": {Query: "ref"},
		"form:ref": {Form: "ref"}, "cookie:ref": {Cookie: "ref"}, "path:id": {Path: "id"},
	}
	longest := strings.Repeat("r", 255)
	for i, tc := range []struct {
		source     string
		req        selector.Request
		want       string
		unreliable bool
	}{
		{"header:x-ref", post("/", "", "X-Ref: A-1"), "A-1", false},
		{"header:x-ref", post("/", "", "X-Ref: "+longest), longest, false},
		{"header:x-ref", post("/", "", "X-Ref: "+longest+"r"), longest, true},
		{"header:x-ref", post("/", "", `X-Ref: "A-1"`), `"A-1"`, true},
		{"header:x-ref", post("/", "", "X-Ref: a", "X-Ref: b"), "", false},
		{"header:x-ref", post("/", ""), "", false},
		{"query:ref", post("/?ref=a+b%26", ""), "a b&", false},
		{"query:ref", post("/?ref=%ff", ""), "\ufffd", true},
		{"query:ref", post("/?ref=%zz", ""), "", false},
		{"form:ref", post("/", "ref=A-1", "Content-Type: "+urlencoded), "A-1", false},
		{"cookie:ref", post("/", "", "Cookie: session=secret; ref=A-1"), "A-1", false},
		{"cookie:ref", post("/", "", `Cookie: ref="A-1"`), `"A-1"`, true},
		{"cookie:ref", post("/", "", "Cookie: ref=A%2D1"), "A%2D1", true},
		{"path:id", post("/orders/a%20b", ""), "a b", false},
		{"path:id", post("/orders/x/../a", ""), "", false},
		{"json:/ref", post("/", `{"ref": "\u00e9=\""}`), `é="`, false},
		{"json:/ref", post("/", `{"ref": "1.50"}`), "1.50", false},
		{"json:/ref", post("/", `{"ref": 0}`), "0", false},
		{"json:/ref", post("/", `{"ref": 1.50}`), "1.50", true},
		{"json:/ref", post("/", `{"ref": 1e3}`), "1e3", true},
		{"json:/ref", post("/", `{"ref": "a "}`), "a ", true},
		{"json:/ref", post("/", `{"ref": "a\nb"}`), "a\ufffdb", true},
		{"json:/ref", post("/", `{"ref": "a\ud800"}`), "a\ufffd", true},
		{"json:/ref", post("/", `{"ref": "a", "ref": "a"}`), "a", true},
		{"json:/ref", post("/", `{"ref": ""}`), "", false},
		{"json:/ref", post("/", `{"ref": true}`), "", false},
		{"json:/ref", post("/", `{"ref": "a"`), "", false},
	} {
		got := newRule(t, func(r *policy.Rule) { r.Path, r.Reference = "/orders/{id}", selectors[tc.source] }).Describe(tc.req)
		if got.Reference != tc.want || got.ReferenceUnreliable != tc.unreliable || tc.want != "" && got.ReferenceSource != tc.source {
			t.Errorf("case %d: got %+v, want reference %q from %s, unreliable %v", i, got, tc.want, tc.source, tc.unreliable)
		}
	}
}

func referenceChecks() []ruleCheck {
	reference := func(s selector.Selector) func(*policy.Rule) { return func(r *policy.Rule) { r.Reference = s } }
	keyFrom := func(s policy.KeySource) func(*policy.Rule) {
		return func(r *policy.Rule) { r.MissingHeader, r.KeyFrom = policy.MissingDerive, []policy.KeySource{s} }
	}
	const logged = "references are logged"
	return []ruleCheck{
		{reference(selector.Selector{JSON: "/a", Query: "a"}), "reference", "only one of"},
		{reference(selector.Selector{JSON: "a"}), "reference.json", "JSON pointer"},
		{reference(selector.Selector{Header: "a b"}), "reference.header", "not a header name"},
		{reference(selector.Selector{Cookie: "a=b"}), "reference.cookie", "cookie name"},
		{reference(selector.Selector{Path: "id"}), "reference.path", "route's wildcards"},
		{reference(selector.Selector{Header: "authorization"}), "reference.header", logged},
		{reference(selector.Selector{Header: "Proxy-Authorization"}), "reference.header", logged},
		{reference(selector.Selector{Header: "Cookie"}), "reference.header", logged},
		{func(r *policy.Rule) { r.Reference.Header, r.IdentityHeader = "X-User", "x-user" }, "reference.header", logged},
		{func(r *policy.Rule) { r.Reference.Header, r.ReplayScopeHeaders = "X-Token", []string{"X-Token"} }, "reference.header", logged},
		{func(r *policy.Rule) { r.Reference.Cookie, r.Fingerprint.Cookies = "sid", []string{"sid"} }, "reference.cookie", logged},
		{keyFrom(policy.KeySource{Cookie: "a b"}), "key_from[0].cookie", "cookie name"},
		{keyFrom(policy.KeySource{Path: "id"}), "key_from[0].path", "route's wildcards"},
		{keyFrom(policy.KeySource{Cookie: "a", Query: "a"}), "key_from[0]", "exactly one of"},
		{keyFrom(policy.KeySource{All: []policy.KeyPart{{JSON: "/a"}, {Path: "id"}}}), "key_from[0].all[1].path", "route's wildcards"},
	}
}
