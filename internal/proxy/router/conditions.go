package router

import (
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"idemproxy/internal/dedup/policy"
)

// rankOf returns a rule's specificity, for comparison with slices.Compare. Patterns that match the
// same request are ordered as in ServeMux, and ties are broken by the number of conditions.
func rankOf(rule *policy.Rule) []int {
	hosts, literals, wildcards, exact := min(1, len(rule.Host)), 0, 0, 1
	for s := range strings.SplitSeq(rule.Path, "/") {
		switch {
		case strings.HasSuffix(s, "...}"):
			exact = 0
		case strings.HasPrefix(s, "{") && s != "{$}":
			wildcards++
		case s != "":
			literals++
		}
	}
	if strings.HasSuffix(rule.Path, "/") {
		exact = 0
	}
	return []int{hosts, literals, wildcards, exact, conditionCount(rule)}
}

// withoutConditions returns a copy of rule without its query and header conditions.
func withoutConditions(rule policy.Rule) policy.Rule {
	rule.Query, rule.Headers = nil, nil
	return rule
}

// findConditional returns the most specific route for r. It compares the routes that have
// conditions with rt, the best match so far, which may be nil. If servers would disagree on whether
// r meets a route's conditions, findConditional keeps the stricter of that route and the best match
// so far.
func (rs *Router) findConditional(r request, normalized *http.Request, rt *Route) *Route {
	var rank []int
	if rt != nil {
		rank = rt.rank
	}
	parameters := rs.queryFields(r)
	for _, n := range rs.conditional {
		if len(parameters) == 0 && len(n.Rule.Query) > 0 {
			continue
		}
		some, all := n.meetsConditions(r.Request, parameters)
		if !some || slices.Compare(n.rank, rank) < 0 || n.patterns.find(normalized) == nil {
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

// meetsConditions reports whether r meets the rule's conditions. Servers parse requests
// differently, so there are two results: whether at least one server would consider the conditions
// met, and whether all servers would.
func (rt *Route) meetsConditions(r *http.Request, parameters Fields) (some, all bool) {
	some, all = true, true
	check := func(s fieldMatch) { some, all = some && s.matches, all && s.matches && !s.conflicts }
	for name, value := range rt.Rule.Query {
		check(parameters[field{name: name, value: value}])
	}
	for name, value := range rt.Rule.Headers {
		var s fieldMatch
		for _, f := range headerFields(r.Header, name) {
			s = s.with(f, field{name: name, value: unquote(value)})
		}
		check(s)
		all = all && !httpguts.HeaderValuesContainsToken(r.Header["Connection"], name) // a header listed in Connection is not forwarded
	}
	return some, all
}

// conditionCount returns the number of query and header conditions in rule.
func conditionCount(rule *policy.Rule) int { return len(rule.Query) + len(rule.Headers) }

// A field is a query parameter, form field, or header.
type field struct {
	name, value string
	ambiguous   bool // only some servers parse the field this way
}

var separators = strings.NewReplacer("-", "_", ".", "_", " ", "_", "[", "_")

// sameName reports whether any common server treats a and b as the same name. Many ignore case. PHP
// replaces dots, spaces, and brackets in parameter names with underscores, and CGI does the same to
// hyphens in header names.
func sameName(a, b string) bool {
	plain := func(name string) string {
		name, _, _ = strings.Cut(strings.TrimLeft(name, " ?"), "\x00")
		return separators.Replace(name)
	}
	return a == b || strings.EqualFold(plain(a), plain(b))
}

func sameValue(a, b string) bool {
	a, _, _ = strings.Cut(strings.TrimLeft(a, " \t\r\n\v\x00"), "\x00")
	return strings.EqualFold(strings.TrimSpace(a), strings.TrimSpace(b))
}

func unquote(value string) string { return strings.Trim(value, `" `) }

// soapAction matches the SOAP 1.2 action parameter of a Content-Type. In a message with
// attachments, the parameter is nested inside start-info, with escaped quotes.
var soapAction = regexp.MustCompile(`(?i)\baction\s*=\s*(?:\\?"([^"\\]*)|([^;\s]*))`)

// headerFields returns every value that some server would treat as a value of the named header.
func headerFields(h http.Header, name string) (fields []field) {
	for key, values := range h {
		if !sameName(key, name) {
			continue
		}
		if key == http.CanonicalHeaderKey(name) {
			key = name
		}
		for _, value := range values {
			fields = append(fields, field{key, unquote(value), false})
			if strings.ContainsAny(value, ",;") { // the value is a list or has parameters such as charset=utf-8
				for element := range strings.FieldsFuncSeq(value, func(c rune) bool { return c == ',' || c == ';' }) {
					fields = append(fields, field{key, unquote(element), true})
				}
			}
		}
	}
	if strings.EqualFold(name, "SOAPAction") {
		for _, action := range soapAction.FindAllStringSubmatch(h.Get("Content-Type"), -1) {
			fields = append(fields, field{name, action[1] + action[2], false})
		}
	}
	return fields
}

// A fieldMatch summarizes how a request's values for a field compare with one condition.
type fieldMatch struct {
	matches   bool // at least one server would interpret a value as the required value
	conflicts bool // at least one value differs from the required value
}

func (s fieldMatch) with(found, wanted field) fieldMatch {
	return fieldMatch{s.matches || sameValue(found.value, wanted.value), s.conflicts || found != wanted}
}

// Fields records how a request's parameters compare with the rules' query conditions. Its size
// depends only on the rules, and it retains no request data.
type Fields map[field]fieldMatch

// queryFields scans the query string and merges its fields with those found in the body.
func (rs *Router) queryFields(r request) Fields {
	seen := Fields{}
	maps.Copy(seen, r.form)
	rs.scanQuery(seen, r.URL.RawQuery)
	return seen
}
