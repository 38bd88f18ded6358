package router

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
)

// conflicts returns a fault for each of two rules that may match the same request, one of which names
// parameters or headers, if neither is more specific.
func conflicts(rules []policy.Rule) (errs setting.Errors) {
	add := func(at, other int) {
		errs = append(errs, setting.Error{Path: pathOf(at), Message: fmt.Sprintf("conflicts with route %q: some request matches both, and neither is more specific; add a route with this path that has the query and headers of both", rules[other].Name)})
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
	return errs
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

// CheckReload returns an error if a reload would make a retry execute again or be rejected. It routes
// sample requests for each pair of an old and a new rule.
func (rs *Router) CheckReload(after *Router) error {
	for _, a := range rs.all {
		for _, b := range after.all {
			if a.Rule.ChangesKeys(b.Rule) == "" && a.Rule.BreaksReplay(b.Rule) == "" {
				continue
			}
			for _, r := range sampleRequests(a.Rule, b.Rule) {
				old, next := rs.Match(r, nil), after.Match(r, nil)
				if old == nil || next == nil || old.Rule.Mode != policy.ModeEnforce || next.Rule.Mode != policy.ModeEnforce {
					continue
				}
				if setting := old.Rule.ChangesKeys(next.Rule); setting != "" {
					return fmt.Errorf("routes[%d].%s: gives requests of route %q other keys than before, so that all their keys would be forgotten and retries executed again; a restart applies it all the same, and so does another version of the route", next.Index, setting, old.Rule.Name)
				}
				if setting := old.Rule.BreaksReplay(next.Rule); setting != "" {
					return fmt.Errorf("routes[%d].%s: changes how requests of route %q are compared, so retries of earlier requests would be rejected instead of replayed; restart the proxy to apply the change anyway", next.Index, setting, old.Rule.Name)
				}
			}
		}
	}
	return nil
}

// sampleRequests returns requests that two rules match, if there are any, and others as few as possible.
func sampleRequests(a, b *policy.Rule) (requests []*http.Request) {
	common, ok := commonPath(a.Path, b.Path)
	if !ok {
		return nil
	}
	query, header := url.Values{}, http.Header{}
	for _, rule := range []*policy.Rule{a, b} {
		for name, value := range rule.Query {
			query.Set(name, value)
		}
		for name, value := range rule.Headers {
			header.Set(name, value)
		}
	}
	// What ends with a slash or {$} also matches the second, and {rest...} the third, which no other wildcard does.
	for _, p := range []string{common, path.Dir(common), common + strings.Repeat("/any", 32)} {
		u, err := url.Parse(p)
		if err != nil {
			u = &url.URL{Path: p}
		}
		u.RawQuery = query.Encode()
		for _, method := range a.Methods {
			requests = append(requests, &http.Request{Method: method, Host: cmp.Or(a.Host, b.Host), URL: u, Header: header})
		}
	}
	return requests
}

// commonPath returns a path that two patterns match. It reports false if they have different literals in one place.
func commonPath(a, b string) (common string, ok bool) {
	x, y := strings.Split(a, "/")[1:], strings.Split(b, "/")[1:]
	literal := func(segments []string, i int) string {
		if i >= len(segments) || strings.HasPrefix(segments[i], "{") {
			return ""
		}
		return segments[i]
	}
	for i := range max(len(x), len(y)) {
		s, t := literal(x, i), literal(y, i)
		if s != "" && t != "" && !strings.EqualFold(s, t) {
			return "", false
		}
		common += "/" + cmp.Or(s, t, "any")
	}
	return common, true
}
