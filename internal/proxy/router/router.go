// Package router matches requests to rules.
//
// Servers disagree on how to normalize paths, parameters, and headers. A rule matches a request if
// any common server would interpret the request as matching, so clients cannot bypass a rule by
// spelling a request differently.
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
	Index int // position in the slice passed to New

	patterns    patterns // shared with the Router, unless the route has conditions
	rank        []int    // orders routes by specificity; see rankOf
	scriptDepth int      // number of path segments if the path names a script, otherwise 0
}

// A request is an HTTP request together with the fields that were found in its body.
type request struct {
	*http.Request
	form Fields
}

// patterns maps ServeMux patterns to routes. The mux is used only for matching; its own responses
// (redirects, 404, and 405) are never sent.
type patterns struct {
	mux       *http.ServeMux
	byPattern map[string]*Route
}

// A Router matches requests to rules. It is immutable and safe for concurrent use.
type Router struct {
	patterns                        // routes without conditions
	conditional []*Route            // routes with conditions, least specific first
	parameters  map[string][]string // values of all query conditions, by parameter name
	forms       []formRoute         // routes with query conditions
	byPath      *Router             // matches the same routes but ignores their conditions
	all         []*Route            // in configuration order
	hasHosts    bool                // at least one rule is limited to a host
	methods     map[string]bool     // methods of all rules; used to skip unrelated requests quickly
	keyHeaders  []string            // canonical key header names of all rules
	prefixes    []string            // lowercase literal path prefixes; used to skip unrelated requests quickly

	scriptDepths []int // distinct nonzero values of Route.scriptDepth
}

// Validate reports invalid and conflicting patterns in rules. Each error has a configuration path
// such as "routes[1].path".
func Validate(rules []policy.Rule) setting.Errors {
	_, errs := New(rules)
	return errs
}

// New returns a Router for rules, along with the errors that Validate reports. The Router retains
// rules, so the caller must not modify them.
func New(rules []policy.Rule) (*Router, setting.Errors) {
	rs := &Router{patterns: newPatterns(), methods: map[string]bool{}, parameters: map[string][]string{}}
	var errs setting.Errors
	for i := range rules {
		rule := &rules[i]
		rt := &Route{Rule: rule, Index: i, patterns: rs.patterns, rank: rankOf(rule), scriptDepth: scriptDepth(rule.Path)}
		if conditionCount(rule) > 0 {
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
		rs.prefixes = append(rs.prefixes, literalPrefix(strings.ToLower(rule.Path)))
		for _, method := range rule.Methods {
			rs.methods[method] = true
			if err := rt.patterns.add(method+" "+cleanHost(rule.Host)+rule.Path, rt); err != nil {
				errs = append(errs, setting.Error{Path: settingPath(i), Message: err.Error()})
				break
			}
		}
	}
	for _, rt := range rs.all {
		for _, method := range rt.Rule.Methods { // register lowercase patterns for lookupPath; duplicates fail harmlessly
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

func settingPath(rule int) string { return fmt.Sprintf("routes[%d].path", rule) }

func newPatterns() patterns { return patterns{http.NewServeMux(), map[string]*Route{}} }

// literalPrefix returns the part of pattern before its first wildcard or escape. Every cleaned path
// that matches the pattern has this prefix.
func literalPrefix(pattern string) string {
	if i := strings.IndexAny(pattern, "{%"); i >= 0 {
		pattern = pattern[:i]
	}
	return strings.TrimRight(pattern, "/")
}

// add registers a pattern. ServeMux panics if the pattern is invalid or conflicts with another; add
// returns an error instead.
func (ps patterns) add(pattern string, rt *Route) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = ps.patternError(fmt.Sprint(v))
		}
	}()
	ps.mux.Handle(pattern, http.NotFoundHandler())
	ps.byPattern[pattern] = rt
	return nil
}

// patternError converts a ServeMux panic message, which includes source locations, into a
// user-facing error.
func (ps patterns) patternError(text string) error {
	_, after, conflict := strings.Cut(text, `conflicts with pattern "`)
	if !conflict {
		_, detail, _ := strings.Cut(text, `": `)
		return fmt.Errorf("invalid path pattern: %s", detail)
	}
	quoted, _ := strconv.QuotedPrefix(`"` + after)
	other, _ := strconv.Unquote(quoted)
	return fmt.Errorf("conflicts with route %q (%s): a request can match both routes, and neither pattern is more specific", ps.byPattern[other].Rule.Name, other)
}

// Match returns the route for r, or nil if no route matches or the route's mode is off. The form
// argument is the result of FormSearch.Scan, or nil. Match tries every common normalization of the
// path, so an alternate spelling cannot bypass a rule; see testdata/normalizations.txt.
func (rs *Router) Match(r *http.Request, form Fields) *Route {
	rt := rs.lookup(request{r, form})
	if rt == nil || rt.Rule.Mode == policy.ModeOff {
		return nil
	}
	return rt
}

// HasUnmatchedKey reports whether r has an idempotency key and an unsafe method (RFC 9110, section
// 9.2.1), but matches no rule.
func (rs *Router) HasUnmatchedKey(r *http.Request, form Fields) bool {
	if !slices.ContainsFunc(rs.keyHeaders, func(name string) bool { return len(r.Header[name]) > 0 }) {
		return false
	}
	safe := []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace}
	return !slices.Contains(safe, r.Method) && rs.lookup(request{r, form}) == nil
}

// lookup is like Match, but also returns routes that are off. The upstream may honor a method
// override header, so lookup considers the rules for both the actual and the overriding method.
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
		// If the path also matches a route once its extension is removed, prefer that route only if
		// it is more specific than the original match. For example, a route for /import.csv wins
		// over /{rest...}.
		if other := rs.lookupPath(r, method, plain); rt == nil || other != nil && slices.Compare(other.rank, rt.rank) > 0 {
			rt = stricter(rt, other)
		}
	}
	escaped := strings.Contains(raw, "%2F") || strings.Contains(raw, "%2f")
	if !escaped && !isAmbiguous(path) {
		return rt
	}
	for _, normalize := range normalizations {
		rt = stricter(rt, rs.lookupPath(r, method, normalize(path)))
		if escaped {
			rt = stricter(rt, rs.lookupEscaped(r, method, normalize(raw)))
		}
	}
	return rt
}

// lookupPath looks up path both unchanged and in lowercase, because Express and ASP.NET ignore
// case.
func (rs *Router) lookupPath(r request, method, path string) *Route {
	path = CleanPath(path)
	lower := strings.ToLower(path)
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(lower, prefix) }
	if !slices.ContainsFunc(rs.prefixes, hasPrefix) {
		return nil
	}
	rt := rs.findWithPathInfo(r, method, path)
	if lower != path {
		rt = stricter(rt, rs.findWithPathInfo(r, method, lower))
	}
	return rt
}

// lookupEscaped is like lookupPath, but does not treat %2F as a separator.
func (rs *Router) lookupEscaped(r request, method, path string) (rt *Route) {
	path = CleanPath(decodeDots(path))
	for _, p := range [...]string{path, strings.ToLower(path)} {
		if plain, err := url.PathUnescape(p); err == nil {
			rt = stricter(rt, rs.find(r, method, &url.URL{Path: plain, RawPath: reescape(p)}))
		}
	}
	return rt
}

// reescape escapes the characters in path that the client left unescaped, such as "|". Otherwise,
// net/url would ignore the path when it is used as URL.RawPath.
func reescape(path string) string {
	segments := strings.Split(path, "/")
	for i, s := range segments {
		plain, _ := url.PathUnescape(s) // the caller has checked the escapes
		segments[i] = url.PathEscape(plain)
	}
	return strings.Join(segments, "/")
}

// stricter chooses between the routes for two interpretations of a request; either route may be
// nil. Enforce mode outranks observe mode, which outranks off. If the modes are equal, the more
// specific route wins.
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
	normalized := &http.Request{Method: method, Host: host, URL: u}
	rt := rs.patterns.find(normalized)
	if len(rs.conditional) > 0 {
		rt = rs.findConditional(r, normalized, rt)
	}
	return rt
}

func (ps patterns) find(r *http.Request) *Route {
	_, pattern := ps.mux.Handler(r)
	return ps.byPattern[pattern]
}

// cleanHost lowercases h and strips its port, IPv6 brackets, and trailing dot.
func cleanHost(h string) string {
	if host, _, err := net.SplitHostPort(h); err == nil {
		h = host
	}
	return strings.TrimSuffix(strings.ToLower(strings.Trim(h, "[]")), ".")
}

// ignoringConditions returns a Router that matches only on host, path, and method. If several rules
// differ only in their conditions, a rule that handles CORS takes precedence.
func ignoringConditions(rules []policy.Rule) *Router {
	var order, others []int
	for i, rule := range rules {
		if rule.HandlesCORS() {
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
