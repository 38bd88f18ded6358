package proxy

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
)

// rankOf is how specific a rule is, as ServeMux sees it for patterns that match the same request,
// and then by what it names.
func rankOf(rule *policy.Rule) []int {
	hosts, literals, wildcards, whole := min(1, len(rule.Host)), 0, 0, 1
	for s := range strings.SplitSeq(rule.Path, "/") {
		switch {
		case strings.HasSuffix(s, "...}"):
			whole = 0
		case strings.HasPrefix(s, "{") && s != "{$}":
			wildcards++
		case s != "":
			literals++
		}
	}
	if strings.HasSuffix(rule.Path, "/") {
		whole = 0
	}
	return []int{hosts, literals, wildcards, whole, conditions(rule)}
}

// withoutConditions is the rule for requests with any parameters and headers.
func withoutConditions(rule policy.Rule) policy.Rule {
	rule.Query, rule.Headers = nil, nil
	return rule
}

// findNarrow returns the most specific route of a request: rt, or one that names what the request
// has. A parameter that servers read in different ways counts in each of them.
func (rs *routes) findNarrow(r, read *http.Request, rt *route) *route {
	var rank []int
	if rt != nil {
		rank = rt.rank
	}
	parameters := rs.parametersOf(r)
	for _, n := range rs.narrow {
		if len(parameters) == 0 && len(n.rule.Query) > 0 {
			continue
		}
		some, all := n.isNamed(r, parameters)
		if !some || slices.Compare(n.rank, rank) < 0 || n.patterns.find(read) == nil {
			continue
		}
		if all {
			rt = n
		} else {
			rt = stricter(n, rt)
		}
	}
	return rt
}

// isNamed reports whether a request meets the rule's conditions for some servers, and for all of them.
func (rt *route) isNamed(r *http.Request, parameters sightings) (some, all bool) {
	some, all = true, true
	check := func(s sighting) { some, all = some && s.matches, all && s.matches && !s.ambiguous }
	for name, value := range rt.rule.Query {
		check(parameters[field{name: name, value: value}])
	}
	for name, value := range rt.rule.Headers {
		var s sighting
		for _, f := range headersOf(r.Header, name) {
			s = s.with(f, field{name: name, value: unquoted(value)})
		}
		check(s)
		all = all && !httpguts.HeaderValuesContainsToken(r.Header["Connection"], name) // which would remove it
	}
	return some, all
}

// ambiguous returns a fault for each of two rules that may match the same request, one of which names
// parameters or headers, if neither is more specific.
func ambiguous(rules []policy.Rule) (faults setting.Errors) {
	add := func(at, other int) {
		faults = append(faults, setting.Error{Path: pathOf(at), Message: fmt.Sprintf("conflicts with route %q: some request matches both, and neither is more specific; add a route with this path that has the query and headers of both", rules[other].Name)})
	}
	for i := range rules {
		for j := range i {
			decides := func(c policy.Rule) bool { return isWithin(&rules[i], &c) && isWithin(&rules[j], &c) }
			if areAmbiguous(&rules[i], &rules[j]) && !slices.ContainsFunc(rules, decides) {
				add(j, i)
				add(i, j)
			}
		}
	}
	return faults
}

func areAmbiguous(a, b *policy.Rule) bool {
	hasMethod := func(method string) bool { return slices.Contains(b.Methods, method) }
	if conditions(a)+conditions(b) == 0 || cleanHost(a.Host) != cleanHost(b.Host) || !slices.ContainsFunc(a.Methods, hasMethod) {
		return false
	}
	n, differ := common(a, b)
	overlap, same := comparePaths(a.Path, b.Path)
	decided := differ || conditions(a) != conditions(b) && n == min(conditions(a), conditions(b))
	return overlap && (!same || !decided)
}

// isWithin reports whether a rule has the paths, methods, parameters and headers of another, and names more.
func isWithin(other, rule *policy.Rule) bool {
	lacks := func(method string) bool { return !slices.Contains(rule.Methods, method) }
	n, _ := common(other, rule)
	_, same := comparePaths(other.Path, rule.Path)
	return same && n == conditions(other) && n < conditions(rule) && cleanHost(other.Host) == cleanHost(rule.Host) && !slices.ContainsFunc(other.Methods, lacks)
}

// conditions is how many parameters and headers a rule names.
func conditions(rule *policy.Rule) int { return len(rule.Query) + len(rule.Headers) }

// common counts what two rules both name, and reports whether they name different values of something.
func common(a, b *policy.Rule) (n int, differ bool) {
	for _, of := range [][2]map[string]string{{a.Query, b.Query}, {a.Headers, b.Headers}} {
		for name, value := range of[0] {
			for other, otherValue := range of[1] {
				switch {
				case !sameName(name, other):
				case sameValue(unquoted(value), unquoted(otherValue)):
					n++
				default:
					differ = true
				}
			}
		}
	}
	return n, differ
}

// comparePaths reports whether some path matches two patterns of which neither is more specific, and
// whether all paths do. ServeMux says so by panicking.
func comparePaths(a, b string) (overlap, same bool) {
	a, b = strings.ToLower(a), strings.ToLower(b)
	if a == b || !strings.Contains(a+b, "{") {
		return a == b, a == b
	}
	defer func() {
		text := fmt.Sprint(recover())
		overlap, same = strings.Contains(text, "conflicts with pattern"), strings.Contains(text, "matches the same requests as")
	}()
	mux := http.NewServeMux()
	mux.Handle(a, http.NotFoundHandler())
	mux.Handle(b, http.NotFoundHandler())
	return false, false
}
