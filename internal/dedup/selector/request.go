package selector

import (
	"bytes"
	"net/textproto"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// A Request holds the parts of an HTTP request that keys and fingerprints are computed from.
type Request struct {
	Method string
	Host   string
	Target string               // path and query as forwarded, byte for byte
	Header textproto.MIMEHeader // may be nil
	Body   []byte

	xml *XML // nil unless WithXML has parsed Body
}

// WithXML returns a copy of req that keeps its body's XML, so that all selectors share one parse.
// Call it again after a change of the body.
func (req Request) WithXML() Request {
	req.xml = ParseXML(req.Header, req.Body)
	return req
}

// XML returns the body's XML. Unless req comes from WithXML, each call parses the body.
func (req Request) XML() *XML {
	if req.xml == nil {
		return ParseXML(req.Header, req.Body)
	}
	return req.xml
}

// MethodOverrides lists the canonical names of the headers that many frameworks use to override the
// request method.
var MethodOverrides = []string{"X-Http-Method-Override", "X-Http-Method", "X-Method-Override"}

// Spellings of _method as a parameter and as the name of a multipart field. PHP drops leading
// spaces, turns a dot into an underscore, and stops at a null byte. Rack drops surrounding
// brackets.
var (
	methodParameter = regexp.MustCompile(`^[ \[\]]*[_.]method($|[\[\]\x00])`)
	methodPart      = regexp.MustCompile(`=["']?[ \[\]]*[_.]method\b`)
)

// OverridesMethod reports whether the upstream may execute req as another method, such as DELETE,
// because of a parameter named _method or a method override header. Validation rejects other
// spellings of those headers.
func (req Request) OverridesMethod() bool {
	_, query, _ := strings.Cut(req.Target, "?")
	media := strings.ToLower(strings.Join(req.Header.Values("Content-Type"), ","))
	// Rack treats a body without a type as a form
	isForm := media == "" || strings.Contains(media, TypeURLEncoded)
	if bytes.Contains(req.Body, []byte("_method")) || bytes.Contains(req.Body, []byte(`\u00`)) { // avoids parsing most bodies
		if value, _ := JSONValueAt(req.Body, "/_method"); value != nil {
			return true
		}
	}
	switch {
	case slices.ContainsFunc(MethodOverrides, func(name string) bool { return len(req.Header[name]) > 0 }):
		return true
	case hasOtherMethod([]byte(query), req.Method):
		return true
	case isForm && hasOtherMethod(req.Body, req.Method):
		return true
	default:
		return strings.Contains(media, "multipart/") && methodPart.Match(req.Body)
	}
}

// hasOtherMethod reports whether a URL-encoded form sets _method to anything but method.
func hasOtherMethod(form []byte, method string) bool {
	for field := range bytes.FieldsFuncSeq(form, func(c rune) bool { return c == '&' || c == ';' }) {
		escaped, value, _ := bytes.Cut(field, []byte("="))
		name, _ := url.QueryUnescape(string(escaped))
		if methodParameter.MatchString(name) && !strings.EqualFold(string(value), method) {
			return true
		}
	}
	return false
}
