package router

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"idemproxy/internal/dedup/policy"
)

// An Mismatch is a rule that does not apply to a request.
type Mismatch struct {
	Route int
	Why   string
	Close bool // its path is the request's, or nearly, so that somebody may have expected it to apply
}

// whyNot says why a rule does not apply, and whether it came close.
func whyNot(rule policy.Rule, matched *Route, r *http.Request, form Fields) (why string, near bool) {
	anywhere := withoutConditions(rule)
	anywhere.Host, anywhere.Methods, anywhere.Mode = "", []string{r.Method}, policy.ModeEnforce
	matches := func(one policy.Rule, r *http.Request) bool {
		rs, _ := New([]policy.Rule{one})
		return rs.Match(r, form) != nil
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
	case rule.Mode == policy.ModeOff && matched == nil:
		return "it matches, but its mode is off", true
	case matched != nil && rule.Path == matched.Rule.Path && rule.Host == matched.Rule.Host && allConditions(&rule) == allConditions(matched.Rule):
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

// Mismatches explains why each rule other than matched, which may be nil, does not apply to r.
func (rs *Router) Mismatches(r *http.Request, form Fields, matched *Route) (all []Mismatch) {
	for _, rt := range rs.all {
		if rt != matched {
			why, near := whyNot(*rt.Rule, matched, r, form)
			all = append(all, Mismatch{rt.Index, why, near})
		}
	}
	return all
}
