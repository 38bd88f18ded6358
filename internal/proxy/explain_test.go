package proxy

import (
	"net/http/httptest"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

func TestExplain(t *testing.T) {
	rule := func(name, path string, change func(*policy.Rule)) policy.Rule {
		r := policy.DefaultRule()
		r.Name, r.Path = name, path
		if change != nil {
			change(&r)
		}
		return r
	}
	rules := []policy.Rule{
		rule("payments", "/api/payments", nil),
		rule("all", "/api/{rest...}", nil),
		rule("posts", "/posts", func(r *policy.Rule) { r.Methods = []string{"POST"} }),
		rule("shop", "/shop", func(r *policy.Rule) { r.Host = "shop.example.com" }),
		rule("old", "/old", func(r *policy.Rule) { r.Mode = policy.ModeOff }),
		rule("checkout", "/index.php", func(r *policy.Rule) { r.Query = map[string]string{"route": "pay"} }),
		rule("rest", "/index.php", func(r *policy.Rule) { r.Methods = []string{"POST"} }),
	}
	for _, tc := range []struct {
		method, target string
		applies        string
		other, reason  string // an expected near miss and its reason; "" for none
	}{
		{"POST", "/api/payments", "payments", "all", "also matches, but another route is more specific"},
		{"POST", "/api//payments/?x=1", "payments", "all", "more specific"},
		{"POST", "/api/orders", "all", "", ""},
		{"GET", "/api/payments", "", "payments", "its methods are POST, PUT, PATCH, DELETE"},
		{"PUT", "/posts", "", "posts", "its methods are POST"},
		{"POST", "/Posts", "posts", "", ""},
		{"POST", "/shop", "", "shop", "matches only the host shop.example.com"},
		{"POST", "/old", "", "old", "its mode is off"},
		{"POST", "/index.php?route=pay", "checkout", "rest", "more specific"},
		{"POST", "/index.php", "rest", "checkout", "matches only requests with the parameter route=pay"},
		{"POST", "/elsewhere", "", "", ""},
		{"POST", "/v1/Post/7", "", "posts", "its path is /posts"},
		{"POST", "/shops", "", "shop", "its path is /shop"},
	} {
		e := Explain(rules, httptest.NewRequest(tc.method, tc.target, nil), nil)
		applies := ""
		if e.Route >= 0 {
			applies = rules[e.Route].Name
		}
		if applies != tc.applies {
			t.Errorf("%s %s: got route %q, want %q", tc.method, tc.target, applies, tc.applies)
		}
		if got, want := len(e.Others), len(rules); e.Route >= 0 && got != want-1 || e.Route < 0 && got != want {
			t.Errorf("%s %s: got %d mismatches, want one for each rule that does not apply", tc.method, tc.target, got)
		}
		found := tc.other == ""
		for _, o := range e.Others {
			found = found || o.Route == tc.other && o.NearMiss && strings.Contains(o.Reason, tc.reason)
			if o.NearMiss && tc.other == "" {
				t.Errorf("%s %s: unexpected near miss %s: %s", tc.method, tc.target, o.Route, o.Reason)
			}
		}
		if !found {
			t.Errorf("%s %s: got %+v, want near miss %s with reason %q", tc.method, tc.target, e.Others, tc.other, tc.reason)
		}
	}
}
