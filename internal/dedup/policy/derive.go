package policy

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
)

// A DerivedKey is what stands for the key of a request whose client sent none: a value
// that was found in it, and where. Unlike a Key it may hold any bytes.
type DerivedKey struct {
	kind, name string // of the source
	value      string
	place      string // for people
	// TTL is how long the key counts; 0 means the rule's TTL.
	TTL time.Duration
}

// derive asks the sources in turn. The zero DerivedKey means that the request may pass without a key.
func (r *Rule) derive(req Request, fingerprint Fingerprint) (DerivedKey, *Rejection) {
	tried := make([]string, 0, len(r.KeyFrom))
	for _, source := range r.KeyFrom {
		if source.Pass && r.KeyInBody() && unreadable(req) {
			return DerivedKey{}, Reject(ReasonInvalidKey, "This request may have its key in its body, which can't be read: send valid JSON, without a Content-Encoding.")
		}
		if source.Pass {
			return DerivedKey{}, nil
		}
		if source.Fingerprint != 0 {
			return DerivedKey{kind: "fingerprint", value: string(fingerprint[:]), TTL: source.Fingerprint}, nil
		}
		found := source.find(req)
		switch {
		case found.several:
			return DerivedKey{}, Reject(ReasonInvalidKey, "This request takes its key from %s, and has several there, or one that can't be read.", found.place)
		case found.length > r.MaxKeyLength:
			return DerivedKey{}, Reject(ReasonInvalidKey, "This request takes its key from %s, and what is there is longer than %d bytes.", found.place, r.MaxKeyLength)
		case found.length > 0:
			return DerivedKey{kind: found.kind, name: found.name, value: found.value, place: found.place}, nil
		}
		tried = append(tried, found.place)
	}
	if len(r.HeaderName) > 0 {
		tried = slices.Insert(tried, 0, "the header "+r.HeaderName[0])
	}
	return DerivedKey{}, Reject(ReasonMissingKey, "This request has no idempotency key in %s.", strings.Join(tried, ", "))
}

// unreadable reports whether a body may have members or fields that nobody finds.
func unreadable(req Request) bool {
	has := func(name, text string) bool {
		return strings.Contains(strings.ToLower(strings.Join(req.Header(name), ",")), text)
	}
	encoded := len(req.Header("Content-Encoding")) > 0 && !has("Content-Encoding", "identity")
	json := has("Content-Type", "/json") || has("Content-Type", "+json") // x-ndjson has none
	return len(req.Body) > 0 && (encoded || json && !isJSON(req.Body))
}

// knowsClient reports whether a request has something that tells its client from others: an
// identity, or a header or cookie that the fingerprint names.
func (r *Rule) knowsClient(scope Scope, header Header) bool {
	given := func(values []string) bool {
		return slices.ContainsFunc(values, func(v string) bool { return v != "" })
	}
	return slices.ContainsFunc(scope.Principals, func(p *string) bool { return p != nil }) ||
		slices.ContainsFunc(r.Fingerprint.Headers, func(name string) bool { return given(header(name)) }) ||
		slices.ContainsFunc(r.Fingerprint.Cookies, func(name string) bool { return given(cookies(header, name)) })
}

// clientParts names what knowsClient looks for.
func (r *Rule) clientParts() (parts []string) {
	if r.Identity.JWT.Claim != "" {
		parts = append(parts, "bearer token")
	}
	for _, name := range slices.Concat(r.IdentityHeaders(), r.Fingerprint.Headers) {
		parts = append(parts, "header "+name)
	}
	for _, name := range r.Fingerprint.Cookies {
		parts = append(parts, "cookie "+name)
	}
	return parts
}

// A finding is what a request has in one place.
type finding struct {
	kind, name string
	place      string // for people
	value      string
	length     int  // of the key, in bytes; 0 if there is none
	several    bool // or one that can't be read
}

// find looks for a key, or for all the parts of one.
func (s *KeySource) find(req Request) finding {
	if len(s.All) == 0 {
		return s.place().find(req)
	}
	all := finding{kind: "all"}
	var places []string
	var value []byte
	missing := false
	for _, place := range s.All {
		f := place.find(req)
		places = append(places, f.place)
		value = appendPart(appendPart(appendPart(value, f.kind), f.name), f.value)
		all.length += f.length
		all.several = all.several || f.several
		missing = missing || f.length == 0
	}
	all.place, all.value = strings.Join(places, " and "), string(value)
	if missing {
		all.length = 0
	}
	return all
}

// find looks for a key. What is absent, empty, or of a type that names nothing is none.
func (s Selector) find(req Request) finding {
	switch {
	case s.Header != "":
		f := finding{kind: "header", name: strings.ToLower(s.Header), place: "the header " + s.Header}
		return f.with(req.Header(s.Header))
	case s.JSON != "":
		f := finding{kind: "json", name: s.JSON, place: s.JSON + " of a JSON body"}
		f.value, f.several = jsonAt(req.Body, s.JSON)
		f.length = len(strings.TrimPrefix(f.value, `"`))
		return f
	case s.Query != "":
		f := finding{kind: "query", name: s.Query, place: fmt.Sprintf("the query parameter %q", s.Query)}
		_, query, _ := strings.Cut(req.Target, "?")
		return f.in(query, s.Query)
	default:
		f := finding{kind: "form", name: s.Form, place: fmt.Sprintf("the form field %q", s.Form)}
		switch media, boundary := formType(req.Header); media {
		case typeURLEncoded:
			return f.in(string(req.Body), s.Form)
		case typeMultipart:
			return f.with(fieldsOf(req.Body, boundary, s.Form))
		default:
			return f
		}
	}
}

// with is the finding of these values.
func (f finding) with(values []string) finding {
	f.several = len(values) > 1
	if len(values) == 1 {
		f.value, f.length = values[0], len(values[0])
	}
	return f
}

// in is the finding of the values of a parameter of a query.
func (f finding) in(query, name string) finding {
	var values []string
	for piece := range strings.SplitSeq(query, "&") {
		rawName, rawValue, _ := strings.Cut(piece, "=")
		if plain, err := url.QueryUnescape(rawName); err != nil || plain != name {
			continue
		}
		value, err := url.QueryUnescape(rawValue)
		if err != nil || strings.Contains(rawValue, ";") {
			f.several = true
			return f
		}
		values = append(values, value)
	}
	return f.with(values)
}

// fieldsOf returns the values of a field of a multipart form; files are no fields.
func fieldsOf(body []byte, boundary, name string) (values []string) {
	parts, _ := multipartForm(body, boundary)
	for _, p := range parts {
		if p.name == name && !p.file {
			values = append(values, string(p.content))
		}
	}
	return values
}
