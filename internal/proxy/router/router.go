// Package router matches requests to rules.
//
// Servers disagree on how to normalize paths, parameters and headers. A rule matches a request if any
// common server would interpret the request as matching, so that no spelling can bypass a rule.
package router

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
)

// A Route is a rule together with its position in the configuration.
type Route struct {
	Rule  *policy.Rule
	Index int // in the slice passed to New

	patterns    patterns // private to this route if it has conditions, otherwise shared
	rank        []int    // orders routes by specificity; see rankOf
	scriptDepth int      // number of path segments if the path names a script, otherwise 0
}

// A request is an HTTP request together with the fields that were found in its body.
type request struct {
	*http.Request
	form Fields
}

// patterns are those of net/http's ServeMux, which is used as a matcher only: its own responses
// (redirects, 404, 405) are never given.
type patterns struct {
	mux       *http.ServeMux
	byPattern map[string]*Route
}

// Router finds the rule of a request.
type Router struct {
	patterns                        // of the rules that name no parameters and headers
	conditional []*Route            // the others, the least specific first
	parameters  map[string][]string // the values that query conditions name, by parameter
	forms       []formRoute         // the routes with query conditions
	byPath      *Router             // finds requests as if no rule named parameters and headers
	all         []*Route            // as configured
	hasHosts    bool                // some rule is for one host
	methods     map[string]bool     // those of any rule; most requests have another
	keyHeaders  []string            // of all rules
	prefixes    []string            // what the paths begin with, in lower case, up to the first wildcard; most requests begin otherwise

	scriptDepths []int // distinct nonzero values of route.scriptDepth
}

// Validate returns what is wrong with the patterns of the rules: not a pattern, or in
// conflict with another one. Paths are those of the list, such as "routes[1].path".
func Validate(rules []policy.Rule) setting.Errors {
	_, errs := New(rules)
	return errs
}

func New(rules []policy.Rule) (*Router, setting.Errors) {
	rs := &Router{patterns: newPatterns(), methods: map[string]bool{}, parameters: map[string][]string{}}
	var errs setting.Errors
	for i := range rules {
		rule := &rules[i]
		rt := &Route{Rule: rule, Index: i, patterns: rs.patterns, rank: rankOf(rule), scriptDepth: scriptDepth(rule.Path)}
		if conditions(rule) > 0 {
			rt.patterns = newPatterns()
			rs.conditional = append(rs.conditional, rt)
		}
		if len(rule.Query) > 0 {
			rs.addQueryRoute(rt)
		}
		if rt.scriptDepth > 0 && !slices.Contains(rs.scriptDepths, rt.scriptDepth) {
			rs.scriptDepths = append(rs.scriptDepths, rt.scriptDepth)
		}
		rs.all = append(rs.all, rt)
		rs.hasHosts = rs.hasHosts || rule.Host != ""
		for _, name := range rule.HeaderName {
			rs.keyHeaders = append(rs.keyHeaders, http.CanonicalHeaderKey(name))
		}
		rs.prefixes = append(rs.prefixes, literal(strings.ToLower(rule.Path)))
		for _, method := range rule.Methods {
			rs.methods[method] = true
			if err := rt.patterns.add(method+" "+cleanHost(rule.Host)+rule.Path, rt); err != nil {
				errs = append(errs, setting.Error{Path: pathOf(i), Message: err.Error()})
				break
			}
		}
	}
	for _, rt := range rs.all {
		for _, method := range rt.Rule.Methods { // for lookupPath; an error means that there is one like it
			_ = rt.patterns.add(method+" "+cleanHost(rt.Rule.Host)+strings.ToLower(rt.Rule.Path), rt)
		}
	}
	slices.SortStableFunc(rs.conditional, func(a, b *Route) int { return slices.Compare(a.rank, b.rank) })
	rs.keyHeaders = slices.Compact(slices.Sorted(slices.Values(rs.keyHeaders)))
	rs.byPath = rs
	if len(rs.conditional) > 0 {
		rs.byPath = ignoringConditions(rules)
	}
	return rs, append(errs, conflicts(rules)...)
}

func pathOf(rule int) string { return fmt.Sprintf("routes[%d].path", rule) }

func newPatterns() patterns { return patterns{http.NewServeMux(), map[string]*Route{}} }

// literal is what every cleaned path that a pattern matches begins with: the pattern up to
// its first wildcard or escape.
func literal(pattern string) string {
	if i := strings.IndexAny(pattern, "{%"); i >= 0 {
		pattern = pattern[:i]
	}
	return strings.TrimRight(pattern, "/")
}

// add registers a pattern. ServeMux says what is wrong with one by panicking, in a text
// that names the two patterns and places in this source.
func (ps patterns) add(pattern string, rt *Route) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = ps.fault(fmt.Sprint(v))
		}
	}()
	ps.mux.Handle(pattern, http.NotFoundHandler())
	ps.byPattern[pattern] = rt
	return nil
}

// fault makes a fault for people of ServeMux's.
func (ps patterns) fault(text string) error {
	_, after, conflict := strings.Cut(text, `conflicts with pattern "`)
	if !conflict {
		_, what, _ := strings.Cut(text, `": `)
		return fmt.Errorf("not a pattern of net/http: %s", what)
	}
	quoted, _ := strconv.QuotedPrefix(`"` + after)
	other, _ := strconv.Unquote(quoted)
	return fmt.Errorf("conflicts with route %q (%s): some request matches both, and neither pattern is more specific", ps.byPattern[other].Rule.Name, other)
}

// Match returns the route of a request, or nil. Every path that some common server reads in the
// request counts, so that no spelling slips past a rule: see readings.txt in testdata.
func (rs *Router) Match(r *http.Request, form Fields) *Route {
	rt := rs.lookup(request{r, form})
	if rt == nil || rt.Rule.Mode == policy.ModeOff {
		return nil
	}
	return rt
}

// HasUnmatchedKey reports whether a request has a key and no rule, and may change something.
func (rs *Router) HasUnmatchedKey(r *http.Request, form Fields) bool {
	if !slices.ContainsFunc(rs.keyHeaders, func(name string) bool { return len(r.Header[name]) > 0 }) {
		return false
	}
	safe := []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace}
	return !slices.Contains(safe, r.Method) && rs.lookup(request{r, form}) == nil
}

// lookup is match for rules that are off, too. A service may take the method from a header:
// the rules of both methods count.
func (rs *Router) lookup(r request) *Route {
	rt := rs.lookupMethod(r, r.Method)
	for name, values := range r.Header {
		if !strings.HasPrefix(name, "X") || !slices.Contains(policy.MethodOverrides, http.CanonicalHeaderKey(strings.ReplaceAll(name, "_", "-"))) {
			continue
		}
		for _, method := range values {
			rt = stricter(rt, rs.lookupMethod(r, strings.TrimSpace(method)))
		}
	}
	return rt
}

func (rs *Router) lookupMethod(r request, method string) (rt *Route) {
	method = strings.ToUpper(method)
	if !rs.methods[method] {
		return nil
	}
	path, raw := r.URL.Path, r.URL.RawPath
	rt = rs.lookupPath(r, method, path)
	if plain := withoutFormat(path); plain != path {
		// A rule for /import.csv itself says more than one for /{rest...}.
		if other := rs.lookupPath(r, method, plain); rt == nil || other != nil && slices.Compare(other.rank, rt.rank) > 0 {
			rt = stricter(rt, other)
		}
	}
	escaped := strings.Contains(raw, "%2F") || strings.Contains(raw, "%2f")
	if !escaped && !isAmbiguous(path) {
		return rt
	}
	for _, read := range normalizations {
		rt = stricter(rt, rs.lookupPath(r, method, read(path)))
		if escaped {
			rt = stricter(rt, rs.lookupEscaped(r, method, read(raw)))
		}
	}
	return rt
}

// lookupPath looks a path up as it is and in lower case: Express and ASP.NET ignore case.
func (rs *Router) lookupPath(r request, method, path string) *Route {
	path = CleanPath(path)
	lower := strings.ToLower(path)
	begins := func(prefix string) bool { return strings.HasPrefix(lower, prefix) }
	if !slices.ContainsFunc(rs.prefixes, begins) {
		return nil
	}
	rt := rs.findWithPathInfo(r, method, path)
	if lower != path {
		rt = stricter(rt, rs.findWithPathInfo(r, method, lower))
	}
	return rt
}

// lookupEscaped is lookupPath for a path whose %2F are no slashes.
func (rs *Router) lookupEscaped(r request, method, path string) (rt *Route) {
	path = CleanPath(plainDots(path))
	for _, p := range [...]string{path, strings.ToLower(path)} {
		if plain, err := url.PathUnescape(p); err == nil {
			rt = stricter(rt, rs.find(r, method, &url.URL{Path: plain, RawPath: escaped(p)}))
		}
	}
	return rt
}

// escaped escapes what a client left as it is, such as |: net/url ignores a RawPath that has it.
func escaped(path string) string {
	segments := strings.Split(path, "/")
	for i, s := range segments {
		plain, _ := url.PathUnescape(s) // which the caller has tried
		segments[i] = url.PathEscape(plain)
	}
	return strings.Join(segments, "/")
}

// stricter chooses between the routes of two readings of a request: the one that guards
// rather than one that observes or is off, then the one whose pattern says more.
func stricter(a, b *Route) *Route {
	switch {
	case a == nil || b == nil:
		return cmp.Or(a, b)
	case a.Rule.Mode != b.Rule.Mode:
		if a.Rule.Mode == policy.ModeEnforce || b.Rule.Mode == policy.ModeOff {
			return a
		}
		return b
	case slices.Compare(b.rank, a.rank) > 0:
		return b
	default:
		return a
	}
}

func (rs *Router) find(r request, method string, u *url.URL) *Route {
	host := ""
	if rs.hasHosts {
		host = cleanHost(r.Host)
	}
	read := &http.Request{Method: method, Host: host, URL: u}
	rt := rs.patterns.find(read)
	if len(rs.conditional) > 0 {
		rt = rs.findConditional(r, read, rt)
	}
	return rt
}

func (ps patterns) find(r *http.Request) *Route {
	_, pattern := ps.mux.Handler(r)
	return ps.byPattern[pattern]
}

// cleanHost is a host without its port, in lower case, without the brackets of an address
// and the dot that may end a name.
func cleanHost(h string) string {
	if host, _, err := net.SplitHostPort(h); err == nil {
		h = host
	}
	return strings.TrimSuffix(strings.ToLower(strings.Trim(h, "[]")), ".")
}

// ignoringConditions returns a Router that matches only host, path and method. Among rules that then
// become identical, one that handles CORS wins.
func ignoringConditions(rules []policy.Rule) *Router {
	var order, others []int
	for i, rule := range rules {
		if len(rule.CORS.Origins) > 0 && rule.Mode == policy.ModeEnforce {
			order = append(order, i)
		} else {
			others = append(others, i)
		}
	}
	order = append(order, others...)
	plain := make([]policy.Rule, len(rules))
	for i, index := range order {
		plain[i] = withoutConditions(rules[index])
	}
	rs, _ := New(plain)
	for i, rt := range rs.all {
		rt.Index = order[i]
	}
	return rs
}

// MatchPreflight returns the route for the request that a CORS preflight announces, or nil. It ignores
// conditions, because a preflight carries neither the headers nor the body of that request.
func (rs *Router) MatchPreflight(r *http.Request) *Route {
	return rs.byPath.lookupMethod(request{Request: r}, r.Header.Get("Access-Control-Request-Method"))
}
