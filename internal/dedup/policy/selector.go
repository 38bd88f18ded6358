package policy

import (
	"bytes"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A Selector selects one value from a request. Exactly one field must be set.
type Selector struct {
	// Header is the name of a request header.
	Header string `yaml:"header"`
	// JSON is a JSON pointer (RFC 6901) into the body.
	JSON string `yaml:"json"`
	// Query is the name of a query parameter.
	Query string `yaml:"query"`
	// Form is the name of a form field in the body.
	Form string `yaml:"form"`
	// Cookie is the name of a cookie. Except in a reference, a name that ends in * selects all
	// cookies with that prefix.
	Cookie string `yaml:"cookie"`
	// Path is the name of a wildcard in the route's path, such as id for /orders/{id}/pay.
	Path string `yaml:"path"`
}

// inBody reports whether s selects a value from the request body.
func (s Selector) inBody() bool { return s.JSON != "" || s.Form != "" }

// InHeader reports whether s selects a header or a cookie.
func (s Selector) InHeader() bool { return s.Header != "" || s.Cookie != "" }

// needsBody reports whether s could find a value in the body of a request with the given header.
func (s Selector) needsBody(header Header) bool {
	if s.Form == "" {
		return s.JSON != ""
	}
	media, _ := formType(header)
	return media == typeURLEncoded || media == typeMultipart
}

// A keyMatch is the result of looking up a key source in a request. Unlike a Key, its value may
// contain any bytes.
type keyMatch struct {
	kind, name string
	location   string // human-readable description of the source
	value      string
	present    bool          // the request has a nonempty value
	ambiguous  bool          // the value is repeated, malformed, or larger than maxParsed
	repeated   []string      // all values, if there are several
	window     time.Duration // set only for a fingerprint, whose window replaces the rule's TTL
}

func (f keyMatch) absent() bool { return !f.present && !f.ambiguous }

// find looks up the selector in req. Missing and empty values do not count as keys, nor do JSON
// values other than strings and numbers.
func (s Selector) find(pattern string, req Request) keyMatch {
	switch {
	case s.Header != "":
		f := keyMatch{kind: "header", name: strings.ToLower(s.Header), location: "the header " + s.Header}
		return f.withValues(req.Header.Values(s.Header))
	case s.JSON != "":
		f := keyMatch{kind: "json", name: s.JSON, location: "the JSON body field " + s.JSON}
		f.value, f.ambiguous = jsonAt(req.Body, s.JSON)
		f.present = strings.TrimPrefix(f.value, `"`) != ""
		return f
	case s.Cookie != "":
		f := keyMatch{kind: "cookie", name: s.Cookie, location: fmt.Sprintf("the cookie %q", s.Cookie)}
		if strings.HasSuffix(s.Cookie, "*") {
			f.value = cookieSet(req.Header, s.Cookie)
			f.present = f.value != ""
			return f
		}
		return f.withValues(cookies(req.Header, s.Cookie))
	case s.Path != "":
		f := keyMatch{kind: "path", name: s.Path, location: "the path segment {" + s.Path + "}"}
		value, ok := wildcardValues(pattern, req.Target)[s.Path]
		f.value, f.present, f.ambiguous = value, value != "", !ok
		return f
	case s.Query != "":
		f := keyMatch{kind: "query", name: s.Query, location: fmt.Sprintf("the query parameter %q", s.Query)}
		_, query, _ := strings.Cut(req.Target, "?")
		return f.fromQuery([]byte(query), s.Query)
	default:
		f := keyMatch{kind: "form", name: s.Form, location: fmt.Sprintf("the form field %q", s.Form)}
		switch media, boundary := formType(req.Header); media {
		case typeURLEncoded:
			return f.fromQuery(req.Body, s.Form)
		case typeMultipart:
			return f.fromMultipart(req.Body, boundary, s.Form)
		default:
			return f
		}
	}
}

// withValues returns a copy of f that holds the only element of values. If there are several
// elements, the copy is marked as ambiguous instead.
func (f keyMatch) withValues(values []string) keyMatch {
	switch {
	case len(values) > 1:
		f.ambiguous, f.repeated = true, values
	case len(values) == 1:
		f.value, f.present = values[0], values[0] != ""
	}
	return f
}

// fromQuery returns a copy of f with its value taken from the named parameter of a URL-encoded
// query.
func (f keyMatch) fromQuery(query []byte, name string) keyMatch {
	var values []string
	size := 0
	for piece := range bytes.SplitSeq(query, []byte("&")) {
		rawName, rawValue, _ := bytes.Cut(piece, []byte("="))
		if len(rawName) > 3*len(name) { // too long even if every byte is escaped
			continue
		}
		if plain, err := url.QueryUnescape(string(rawName)); err != nil || plain != name {
			continue
		}
		if size += len(piece); size > maxParsed {
			f.ambiguous = true
			return f
		}
		value, err := url.QueryUnescape(string(rawValue))
		if err != nil || bytes.ContainsRune(rawValue, ';') {
			f.ambiguous = true
			return f
		}
		values = append(values, value)
	}
	return f.withValues(values)
}

// fromMultipart is like fromQuery, for a field of a multipart form. It ignores files.
func (f keyMatch) fromMultipart(body []byte, boundary, name string) keyMatch {
	parts, err := multipartForm(body, boundary)
	if errors.Is(err, errComplexForm) { // the form may have the field, so it must not count as absent
		f.ambiguous = true
		return f
	}
	var values []string
	size := 0
	for _, p := range parts {
		if p.name != name || p.file {
			continue
		}
		if size += len(p.content); size > maxParsed {
			f.ambiguous = true
			return f
		}
		values = append(values, string(p.content))
	}
	return f.withValues(values)
}

// wildcardName returns the name of the wildcard in one segment of a path pattern, or "" if the
// segment is a literal. rest reports whether the wildcard matches all remaining segments.
func wildcardName(segment string) (name string, rest bool) {
	name, ok := strings.CutPrefix(segment, "{")
	if !ok || name == "$}" {
		return "", false
	}
	return strings.CutSuffix(strings.TrimSuffix(name, "}"), "...")
}

// hasWildcard reports whether the rule's path has a wildcard with the given name.
func (r *Rule) hasWildcard(name string) bool {
	return strings.Contains(r.Path, "/{"+name+"}") || strings.Contains(r.Path, "/{"+name+"...}")
}

// wildcardValues returns the decoded values of a pattern's wildcards in a request target. It returns nil
// if servers could disagree on them, as they do on dot segments, empty segments, and path parameters.
func wildcardValues(pattern, target string) map[string]string {
	path, _, _ := strings.Cut(target, "?")
	segments := strings.Split(strings.TrimSuffix(path, "/"), "/")[1:]
	for i, raw := range segments {
		segment, err := url.PathUnescape(raw)
		if err != nil || segment == "" || segment == "." || segment == ".." || strings.Contains(raw, ";") {
			return nil
		}
		segments[i] = segment
	}
	values := map[string]string{}
	for i, want := range strings.Split(pattern, "/")[1:] {
		name, rest := wildcardName(want)
		literal, _ := url.PathUnescape(want)
		switch {
		case rest:
			values[name] = strings.Join(segments[i:], "/")
		case want == "" || want == "{$}": // a trailing slash
		case i >= len(segments) || name == "" && !strings.EqualFold(literal, segments[i]):
			return nil
		case name != "":
			values[name] = segments[i]
		}
	}
	return values
}

// Spellings of _method as a parameter and as the name of a multipart field. PHP drops leading spaces, turns a dot
// into an underscore, and stops at a null byte. Rack drops surrounding brackets.
var (
	methodParameter = regexp.MustCompile(`^[ \[\]]*[_.]method($|[\[\]\x00])`)
	methodPart      = regexp.MustCompile(`=["']?[ \[\]]*[_.]method\b`)
)

// OverridesMethod reports whether the upstream may execute req as another method, such as DELETE, because of a
// parameter named _method or a method override header. Validation rejects other spellings of those headers.
func (req Request) OverridesMethod() bool {
	_, query, _ := strings.Cut(req.Target, "?")
	media := strings.ToLower(strings.Join(req.Header.Values("Content-Type"), ","))
	isForm := media == "" || strings.Contains(media, typeURLEncoded)                             // Rack treats a body without a type as a form
	if bytes.Contains(req.Body, []byte("_method")) || bytes.Contains(req.Body, []byte(`\u00`)) { // avoids parsing most bodies
		if value, _ := jsonValueAt(req.Body, "/_method"); value != nil {
			return true
		}
	}
	return slices.ContainsFunc(MethodOverrides, func(name string) bool { return len(req.Header[name]) > 0 }) ||
		hasOtherMethod([]byte(query), req.Method) || isForm && hasOtherMethod(req.Body, req.Method) ||
		strings.Contains(media, "multipart/") && methodPart.Match(req.Body)
}

// hasOtherMethod reports whether a URL-encoded form sets _method to anything but method.
func hasOtherMethod(form []byte, method string) bool {
	for field := range bytes.FieldsFuncSeq(form, func(c rune) bool { return c == '&' || c == ';' }) {
		escaped, value, _ := bytes.Cut(field, []byte("="))
		if name, _ := url.QueryUnescape(string(escaped)); methodParameter.MatchString(name) && !strings.EqualFold(string(value), method) {
			return true
		}
	}
	return false
}
