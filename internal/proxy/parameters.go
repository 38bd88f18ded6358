package proxy

import (
	"encoding/hex"
	"maps"
	"net/http"
	"regexp"
	"strings"
)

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

// A sighting summarizes the values that a request has for the field named by one condition.
type sighting struct {
	matches   bool // some server would read a value as the wanted one
	ambiguous bool // some value is not exactly the wanted one
}

func (s sighting) with(found, wanted field) sighting {
	return sighting{s.matches || sameValue(found.value, wanted.value), s.ambiguous || found != wanted}
}

// sightings maps query conditions to what a request has for them. Its size depends only on the rules, and
// it retains nothing of the request.
type sightings map[field]sighting

// parametersOf searches the query string, and adds what searchForm found in the body.
func (rs *routes) parametersOf(r *http.Request) sightings {
	seen := sightings{}
	if form, ok := r.Body.(*searchedForm); ok {
		maps.Copy(seen, form.parameters)
	}
	rs.scanQuery(seen, r.URL.RawQuery)
	return seen
}

// scanQuery searches a query string or URL-encoded form, splitting it at each & and also at each semicolon.
func (rs *routes) scanQuery(seen sightings, query string) {
	add := func(piece string, disputed bool) {
		if name, value, _ := strings.Cut(piece, "="); name != "" {
			rs.noteParameter(seen, field{unescaped(name), unescaped(value), disputed})
		}
	}
	for piece := range strings.SplitSeq(query, "&") {
		add(piece, false)
		if strings.Contains(piece, ";") {
			for part := range strings.SplitSeq(piece, ";") {
				add(part, true)
			}
		}
	}
}

// noteParameter updates the conditions that name f. PHP reads route[]=x as one value of route.
func (rs *routes) noteParameter(seen sightings, f field) {
	array, _, isArray := strings.Cut(f.name, "[")
	for name, values := range rs.parameters {
		if sameName(f.name, name) || isArray && sameName(array, name) {
			for _, value := range values {
				wanted := field{name: name, value: value}
				seen[wanted] = seen[wanted].with(f, wanted)
			}
		}
	}
}

// unescaped decodes a query component, and leaves invalid escapes as they are.
func unescaped(s string) string {
	if !strings.ContainsAny(s, "%+") {
		return s
	}
	b := []byte(strings.ReplaceAll(s, "+", " "))
	n := 0
	for i := 0; i < len(b); i, n = i+1, n+1 {
		if b[n] = b[i]; b[i] == '%' && i+2 < len(b) {
			if _, err := hex.Decode(b[n:], b[i+1:i+3]); err == nil {
				i += 2
			}
		}
	}
	return string(b[:n])
}

var (
	emptyLine = regexp.MustCompile(`\n\r?\n`)
	partName  = regexp.MustCompile(`(?i)\bname\s*=\s*("[^"]*"|'[^']*'|[^;\s]*)`)
)

// scanMultipart searches a multipart form as leniently as PHP does. Any line that begins with two hyphens
// ends a part, because many clients quote the boundary incorrectly.
func (rs *routes) scanMultipart(seen sightings, form string) {
	for part := range strings.SplitSeq(form, "\n--") {
		end := emptyLine.FindStringIndex(part)
		if end == nil {
			continue
		}
		value := strings.TrimSpace(part[end[1]:])
		value = value[:min(len(value), 1<<10)] // it is compared once for each name, and there may be thousands
		for _, name := range partName.FindAllStringSubmatch(part[:end[0]], -1) {
			rs.noteParameter(seen, field{name: strings.Trim(name[1], `"'`), value: value})
		}
	}
}
