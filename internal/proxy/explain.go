package proxy

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"idemproxy/internal/dedup/policy"
)

// An Explanation says which rule applies to a request, for people.
type Explanation struct {
	// Route is the index of the rule that applies; -1 for none.
	Route int
	// Rejection is set if the request is invalid. A route in observe mode forwards it regardless.
	Rejection *policy.Rejection
	// HasKey reports whether the request has a valid key header.
	HasKey bool
	// Operation has an empty ID if the request is rejected or unguarded.
	Operation policy.Operation
	// Others are the rules that don't, in their order.
	Others []Other
}

// An Other is a rule that does not apply to a request.
type Other struct {
	Route int
	Why   string
	Close bool // its path is the request's, or nearly, so that somebody may have expected it to apply
}

// Explain routes and validates a request with the given body as the proxy would, except that it assumes
// bearer tokens to be valid. The rules must have passed CheckRoutes.
func Explain(rules []policy.Rule, r *http.Request, body []byte) Explanation {
	all, _ := newRoutes(rules, nil)
	e := Explanation{Route: -1, Rejection: prepare(r)}
	if e.Rejection != nil {
		return e
	}
	if search := all.formSearch(r); search.limit > 0 {
		form := &searchedForm{replacedBody: replacedBody{r.Body, r.Body}, parameters: sightings{}}
		search.scan(form.parameters, string(body[:min(search.limit, int64(len(body)))]))
		r.Body = form
	}
	if rt := all.match(r); rt != nil {
		v := validator{route: rt, verify: rt.assumeValidToken, readBody: func() ([]byte, *policy.Rejection) { return body, nil }}
		req, rejection := v.validate(r)
		e = Explanation{Route: slices.Index(all.all, rt), Rejection: rejection, HasKey: req.key != "", Operation: req.op.Operation}
	}
	for i := range rules {
		if i != e.Route {
			why, near := e.whyNot(rules, i, r)
			e.Others = append(e.Others, Other{i, why, near})
		}
	}
	return e
}

// assumeValidToken returns a placeholder for the subject of the request's bearer token, if it has one.
func (rt *route) assumeValidToken(r *http.Request) (*policy.Subject, *policy.Rejection) {
	claim := rt.rule.Identity.JWT.Claim
	if claim == "" || r.Header.Get("Authorization") == "" {
		return nil, nil
	}
	return &policy.Subject{Claim: claim}, nil
}

// whyNot says why a rule does not apply, and whether it came close.
func (e Explanation) whyNot(rules []policy.Rule, i int, r *http.Request) (why string, near bool) {
	rule := rules[i]
	anywhere := withoutConditions(rule)
	anywhere.Host, anywhere.Methods, anywhere.Mode = "", []string{r.Method}, policy.ModeEnforce
	matches := func(one policy.Rule, r *http.Request) bool {
		routes, _ := newRoutes([]policy.Rule{one}, nil)
		return routes.match(r) != nil
	}
	hosted := anywhere
	hosted.Host = rule.Host
	sameMethods := hosted
	sameMethods.Methods = rule.Methods
	enforced := rule
	enforced.Mode = policy.ModeEnforce
	switch {
	case !matches(anywhere, r):
		return "its path is " + rule.Path, isNear(rule.Path, r.URL.Path)
	case !matches(hosted, r):
		return "it is only for the host " + rule.Host, true
	case !matches(sameMethods, r):
		return "its methods are " + strings.Join(rule.Methods, ", "), true
	case !matches(enforced, r):
		return "it is only for requests with " + allConditions(&rule), true
	case rule.Mode == policy.ModeOff && e.Route < 0:
		return "it matches, but its mode is off", true
	case e.Route >= 0 && rule.Path == rules[e.Route].Path && rule.Host == rules[e.Route].Host && allConditions(&rule) == allConditions(&rules[e.Route]):
		return "it matches too, by the other method that the request names, but only one rule applies", true
	default:
		return fmt.Sprintf("its path %s matches too, but another one is more specific", rule.Path), true
	}
}

// isNear reports whether a path has the last literal of a pattern, or what is that but for a letter or two.
func isNear(pattern, path string) bool {
	literals := slices.DeleteFunc(strings.Split(strings.ToLower(pattern), "/"), func(s string) bool { return s == "" || s[0] == '{' })
	if len(literals) == 0 {
		return false
	}
	last := literals[len(literals)-1]
	return slices.ContainsFunc(strings.Split(strings.ToLower(path), "/"), func(s string) bool {
		same, least := 0, min(len(s), len(last))
		for same < least && s[same] == last[same] {
			same++
		}
		for end := 1; same < least && s[len(s)-end] == last[len(last)-end]; end++ {
			same++
		}
		return 3*(max(len(s), len(last))-same) <= len(last)
	})
}

// allConditions lists the parameters and headers that a rule names.
func allConditions(rule *policy.Rule) string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(rule.Query)) {
		all = append(all, fmt.Sprintf("the parameter %s=%s", name, rule.Query[name]))
	}
	for _, name := range slices.Sorted(maps.Keys(rule.Headers)) {
		all = append(all, fmt.Sprintf("the header %s: %s", name, rule.Headers[name]))
	}
	return strings.Join(all, " and ")
}
