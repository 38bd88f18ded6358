package policy_test

import (
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

// reconciling returns a change that enables reconciliation and then applies change, unless it is
// nil.
func reconciling(change func(*policy.Rule)) func(*policy.Rule) {
	return func(r *policy.Rule) {
		r.Path, r.Methods, r.Reference.JSON = "/shops/{shop}/payments", []string{"POST"}, "/ref"
		r.OnUnknownOutcome, r.Reconcile.URL, r.Reconcile.Match = policy.UnknownReconcile, "/payments?ref={reference}", "/ref"
		if change != nil {
			change(r)
		}
	}
}

func withLookup(template string) func(*policy.Rule) {
	return reconciling(func(r *policy.Rule) { r.Reconcile.URL = template })
}

// claimed describes a request with the given reference on a reconciling rule.
func claimed(reference string) policy.RequestInfo {
	return policy.RequestInfo{Method: "POST", Reference: reference, ReferenceSource: "json:/ref"}
}

func TestLookupTarget(t *testing.T) {
	for _, tc := range []struct {
		template, reference, shop string
		want                      string // empty if no lookup is safe
	}{
		{"/p?ref={reference}", "A-1", "s", "/p?ref=A-1"},
		{"/p?ref={reference}&all=1", "a b+c&d=#/?%", "s", "/p?ref=a%20b%2Bc%26d%3D%23%2F%3F%25&all=1"},
		{"/p?ref={reference}", "..", "s", "/p?ref=.."},
		{"/p?ref={reference}", "{shop}$1", "s", "/p?ref=%7Bshop%7D%241"},
		{"/p?ref={reference}", "a", "s;v=1", "/p?ref=a"},
		{"/p?ref={reference}", "", "s", ""},
		{"/p/{reference}.json", "é ;?", "s", "/p/%C3%A9%20%3B%3F.json"},
		{"/p/{reference}", "%2e%2e", "s", "/p/%252e%252e"},
		{"/p/{reference}", ".", "s", ""},
		{"/p/{reference}", "..", "s", ""},
		{"/p/{reference}", "a/b", "s", ""},
		{"/p/{reference}", `a\b`, "s", ""},
		{"/{shop}/p?ref={reference}", "a", "s%20t", "/s%20t/p?ref=a"},
		{"/p?shop={shop}&ref={reference}", "a", "s.t&u", "/p?shop=s.t%26u&ref=a"},
		{"/p?shop={shop}&ref={reference}", "a", "s%2Bt", "/p?shop=s%2Bt&ref=a"},
		{"/p?shop={shop}&ref={reference}", "a", "s%2ft", ""},
		{"/p?shop={shop}&ref={reference}", "a", "s+t", ""},
		{"/p?shop={shop}&ref={reference}", "a", "s%20", ""},
		{"/{shop}/p?ref={reference}", "a", "s%2Ft", ""},
		{"/{shop}/p?ref={reference}", "a", "%2e%2e", ""},
		{"/p?shop={shop}&ref={reference}", "a", "s;v=1", ""},
	} {
		got, ok := newRule(t, withLookup(tc.template)).LookupTarget(claimed(tc.reference), "/shops/"+tc.shop+"/payments?x=1")
		if ok != (tc.want != "") || ok && got != tc.want {
			t.Errorf("%s with reference %q and shop %q: got %q, %v; want %q", tc.template, tc.reference, tc.shop, got, ok, tc.want)
		}
	}
}

func TestLookupTargetRequiresTrustworthyClaim(t *testing.T) {
	for name, change := range map[string]func(*policy.RequestInfo){
		"no metadata":          func(i *policy.RequestInfo) { *i = policy.RequestInfo{} },
		"another method":       func(i *policy.RequestInfo) { i.Method = "DELETE" },
		"unreliable reference": func(i *policy.RequestInfo) { i.ReferenceUnreliable = true },
		"changed selector":     func(i *policy.RequestInfo) { i.ReferenceSource = "json:/order" },
	} {
		original := claimed("a")
		change(&original)
		if got, ok := newRule(t, reconciling(nil)).LookupTarget(original, "/shops/s/payments"); ok {
			t.Errorf("%s: got the lookup %q, want none", name, got)
		}
	}
}

// FuzzLookupTarget checks that a server decodes the lookup to the template's segments and
// parameters, with each value intact and in its own position.
func FuzzLookupTarget(f *testing.F) {
	for _, s := range []string{"a", "", ".", "..", "%2e%2e", "/evil.example", `\`, "a?b#c", "a&all=0", "a;b", "a+b c", "{shop}", "\r\nHost: x", "%", "\xff"} {
		f.Add(s, "s")
		f.Add("a", s)
		f.Add("a", url.PathEscape(s))
	}
	inPath := newRule(f, withLookup("/{shop}/p/{reference}?all=1"))
	inQuery := newRule(f, withLookup("/p?shop={shop}&ref={reference}&all=1"))
	f.Fuzz(func(t *testing.T, reference, wildcard string) {
		target := "/shops/" + wildcard + "/payments"
		shop, _ := url.PathUnescape(strings.FieldsFunc(target, func(c rune) bool { return c == '/' || c == '?' })[1])
		if lookup, ok := inPath.LookupTarget(claimed(reference), target); ok {
			checkLookup(t, lookup, []string{"", shop, "p", reference}, url.Values{"all": {"1"}})
		}
		if lookup, ok := inQuery.LookupTarget(claimed(reference), target); ok {
			checkLookup(t, lookup, []string{"", "p"}, url.Values{"shop": {shop}, "ref": {reference}, "all": {"1"}})
		}
	})
}

func checkLookup(t *testing.T, lookup string, segments []string, query url.Values) {
	t.Helper()
	u, err := url.Parse(lookup)
	if err != nil || u.Host != "" || u.RequestURI() != lookup || strings.ContainsAny(lookup, " ;#") {
		t.Fatalf("lookup %q is not a plain path and query: %v", lookup, err)
	}
	// Some servers decode the path before they split it, accept backslashes, and resolve dot
	// segments.
	got := strings.Split(strings.ReplaceAll(u.Path, `\`, "/"), "/")
	collapses := slices.ContainsFunc(got[1:], func(s string) bool { return s == "" || s == "." || s == ".." })
	if collapses || !slices.Equal(got, segments) || !reflect.DeepEqual(u.Query(), query) {
		t.Fatalf("lookup %q decodes to %q and %q, want %q and %q", lookup, got, u.Query(), segments, query)
	}
}

func TestFindItem(t *testing.T) {
	const item, unusable, several = `{"ref": "7", "id": 1}`, "no object or array", "several items"
	for _, tc := range []struct {
		items, body string
		want        string // the item; empty if it is absent or there is an error
		err         string // expected substring
	}{
		{"", item, item, ""},
		{"", "\ufeff " + item + "\n", item, ""},
		{"", `[{"ref": "70"}, ` + item + `, null, "7"]`, item, ""},
		{"", `[{"ref": 7}]`, `{"ref": 7}`, ""},
		{"", `[{"ref": "\u0037"}]`, `{"ref": "\u0037"}`, ""},
		{"/data", `{"data": [` + item + `]}`, item, ""},
		{"/data/0", `{"data": [` + item + `]}`, item, ""},
		{"", " [ ] ", "", ""},
		{"/data", `{"data": []}`, "", ""},
		{"", `{}`, "", ""},
		{"", `[null]`, "", ""},
		{"", `[[]]`, "", ""},
		{"", `{"data": []}`, "", ""},
		{"", `[{"ref": "70"}, {"ref": 7.0}, {"ref": " 7"}, {"ref": ["7"]}]`, "", ""},
		{"", `[` + item + `,` + item + `]`, "", several},
		{"", `[{"ref": "7", "ref": "7"}]`, "", several},
		{"", ``, "", unusable},
		{"", `null`, "", unusable},
		{"", `[`, "", unusable},
		{"", `[][]`, "", unusable},
		{"", `<html>`, "", unusable},
		{"/data", `[]`, "", unusable},
		{"/data", `{"data": null}`, "", unusable},
		{"/data", `{"data": "[]"}`, "", unusable},
		{"/data/0", `{"data": []}`, "", unusable},
		{"/data", `{"data": [], "data": []}`, "", unusable},
	} {
		c := policy.Reconcile{Items: tc.items, Match: "/ref"}
		got, err := c.FindItem([]byte(tc.body), "7")
		wrongError := (err != nil) != (tc.err != "") || err != nil && !strings.Contains(err.Error(), tc.err)
		if string(got) != tc.want || wrongError {
			t.Errorf("items %q in %s: got %q, error %v; want %q, error %q", tc.items, tc.body, got, err, tc.want, tc.err)
		}
	}
}

func TestIsDone(t *testing.T) {
	c := policy.Reconcile{DoneIf: policy.ItemCondition{JSON: "/charge/paid", Equals: "true"}}
	for item, want := range map[string]bool{
		`{"charge": {"paid": true}}`:                true,
		`{"charge": {"paid": false}}`:               false,
		`{"charge": {"paid": false, "paid": true}}`: false,
		`{"charge": null}`:                          false,
	} {
		if got := c.IsDone([]byte(item)); got != want {
			t.Errorf("%s: got %v, want %v", item, got, want)
		}
	}
}

func TestWrapItem(t *testing.T) {
	for wrap, want := range map[string]string{
		"": `{ }`, "/issue": `{"issue":{ }}`, "/data/0/tx": `{"data":[{"tx":{ }}]}`, `/a~1"b`: `{"a/\"b":{ }}`,
	} {
		c := policy.Reconcile{Wrap: wrap}
		if got := string(c.WrapItem([]byte(`{ }`))); got != want {
			t.Errorf("wrap %q: got %s, want %s", wrap, got, want)
		}
	}
}

func reconcileChecks() []ruleCheck {
	const at = "on_unknown_outcome"
	checks := []ruleCheck{
		{func(r *policy.Rule) { r.OnUnknownOutcome = policy.UnknownHold }, "reconcile", "has no effect"},
		{func(r *policy.Rule) { r.Reference = selector.Selector{} }, at, "requires a reference"},
		{func(r *policy.Rule) { r.Fingerprint.Enabled = false }, at, "requires fingerprints"},
		{func(r *policy.Rule) { r.Methods = []string{"POST", "PUT"} }, at, "requires methods: [POST]"},
		{withLookup("/payments"), "reconcile.url", "must contain {reference}"},
		{withLookup("/{id}?ref={reference}"), "reconcile.url", "contains {id}, which is neither"},
		{func(r *policy.Rule) {
			r.Reconcile.URL, r.Fingerprint.Parts = "/{shop}/{reference}", slices.DeleteFunc(r.Fingerprint.Parts, func(p policy.Part) bool { return p == policy.PartPath })
		}, "reconcile.url", `must include "path"`},
		{func(r *policy.Rule) { r.Reconcile.Items = "data" }, "reconcile.items", "JSON pointer"},
		{func(r *policy.Rule) { r.Reconcile.Match = "" }, "reconcile.match", "JSON pointer"},
		{func(r *policy.Rule) { r.Reconcile.Status = 199 }, "reconcile.status", "must be 200"},
		{func(r *policy.Rule) { r.Reconcile.Status = 204 }, "reconcile.status", "must be 200"},
		{func(r *policy.Rule) { r.Reconcile.Wrap = "issue" }, "reconcile.wrap", "JSON pointer"},
		{func(r *policy.Rule) { r.Reconcile.DoneIf.Equals = "paid" }, "reconcile.done_if", "requires json"},
		{func(r *policy.Rule) { r.Reconcile.DoneIf.JSON = "/state" }, "reconcile.done_if.equals", "is required"},
	}
	for _, template := range []string{
		"", "{reference}", "p/{reference}", "http://app/{reference}", "//app/{reference}", `/\app/{reference}`, "/p#{reference}",
		"/p?q=a {reference}", "/p/{reference", "/p/%zz/{reference}", "/p?q=%{reference}%",
	} {
		checks = append(checks, ruleCheck{withLookup(template), "reconcile.url", "URL-encoded path and query"})
	}
	for i := range checks {
		checks[i].change = reconciling(checks[i].change)
	}
	return checks
}
