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

// findConditional returns the most specific route of a request: rt, or one that names what the request
// has. A parameter that servers read in different ways counts in each of them.
func (rs *Router) findConditional(r request, read *http.Request, rt *Route) *Route {
	var rank []int
	if rt != nil {
		rank = rt.rank
	}
	parameters := rs.parametersOf(r)
	for _, n := range rs.conditional {
		if len(parameters) == 0 && len(n.Rule.Query) > 0 {
			continue
		}
		some, all := n.meetsConditions(r.Request, parameters)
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

// meetsConditions reports whether a request meets the rule's conditions for some servers, and for all of them.
func (rt *Route) meetsConditions(r *http.Request, parameters Fields) (some, all bool) {
	some, all = true, true
	check := func(s fieldMatch) { some, all = some && s.matches, all && s.matches && !s.conflicts }
	for name, value := range rt.Rule.Query {
		check(parameters[field{name: name, value: value}])
	}
	for name, value := range rt.Rule.Headers {
		var s fieldMatch
		for _, f := range headersOf(r.Header, name) {
			s = s.with(f, field{name: name, value: unquoted(value)})
		}
		check(s)
		all = all && !httpguts.HeaderValuesContainsToken(r.Header["Connection"], name) // which would remove it
	}
	return some, all
}

// conditions is how many parameters and headers a rule names.
func conditions(rule *policy.Rule) int { return len(rule.Query) + len(rule.Headers) }

// A field is a parameter or a header.
type field struct {
	name, value string
	disputed    bool // only some servers see it
}

var separators = strings.NewReplacer("-", "_", ".", "_", " ", "_", "[", "_")

// sameName reports whether some server takes one name for the other. Many ignore case, PHP makes
// underscores of dots, spaces and brackets in parameters, and CGI of hyphens in headers.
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

func unquoted(value string) string { return strings.Trim(value, `" `) }

// soapAction finds the action of SOAP 1.2 in a Content-Type. With attachments it is quoted within start-info.
var soapAction = regexp.MustCompile(`(?i)\baction\s*=\s*(?:\\?"([^"\\]*)|([^;\s]*))`)

// headersOf returns the headers that some server takes for the one with this name.
func headersOf(h http.Header, name string) (fields []field) {
	for key, values := range h {
		if !sameName(key, name) {
			continue
		}
		if key == http.CanonicalHeaderKey(name) {
			key = name
		}
		for _, value := range values {
			fields = append(fields, field{key, unquoted(value), false})
			if strings.ContainsAny(value, ",;") { // a list, or parameters such as charset=utf-8
				for element := range strings.FieldsFuncSeq(value, func(c rune) bool { return c == ',' || c == ';' }) {
					fields = append(fields, field{key, unquoted(element), true})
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

// A fieldMatch summarizes the values that a request has for the field named by one condition.
type fieldMatch struct {
	matches   bool // some server would read a value as the wanted one
	conflicts bool // some value is not exactly the wanted one
}

func (s fieldMatch) with(found, wanted field) fieldMatch {
	return fieldMatch{s.matches || sameValue(found.value, wanted.value), s.conflicts || found != wanted}
}

// Fields maps query conditions to what a request has for them. Its size depends only on the rules, and
// it retains nothing of the request.
type Fields map[field]fieldMatch

// parametersOf searches the query string, and adds what searchForm found in the body.
func (rs *Router) parametersOf(r request) Fields {
	seen := Fields{}
	maps.Copy(seen, r.form)
	rs.scanQuery(seen, r.URL.RawQuery)
	return seen
}
