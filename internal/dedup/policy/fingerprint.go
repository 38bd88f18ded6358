package policy

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"net/url"
	"slices"
	"strings"

	"idemproxy/internal/store/driver"
)

// A Fingerprint tells whether two requests with one key are the same request. The zero
// Fingerprint stands for a rule that compares none.
type Fingerprint [sha256.Size]byte

// FingerprintVersion is how fingerprints are made. Records carry it, so that a later
// version doesn't take every live key for reused.
const FingerprintVersion = 1

// MethodOverrides are the headers that many services take for the method of a request.
// Names are in net/http's canonical form.
var MethodOverrides = []string{"X-Http-Method-Override", "X-Http-Method", "X-Method-Override"}

// meaningful are the other headers that say what a request does, or to what.
var meaningful = []string{
	"Soapaction", "Content-Range", "Upload-Offset", "Destination", "X-Amz-Copy-Source",
	"X-Amz-Copy-Source-Range", "X-Goog-Copy-Source", "X-Ms-Copy-Source",
}

// A Request is what a fingerprint is made of.
type Request struct {
	Method string
	Target string // path and query as they are forwarded, byte for byte
	Header Header // nil: none
	Body   []byte
}

// The tags of the parts, so that no part is taken for another.
const (
	tagMethod = 'm'
	tagPath   = 'p'
	tagQuery  = 'q'
	tagRaw    = 'r' // a query that is compared as it stands
	tagHeader = 'h'
	tagCookie = 'c'
	tagBody   = 'b'
	tagJSON   = 'j' // a body that is compared by the value of its JSON
	tagForm   = 'f' // one that is compared by the fields of its form
	tagParts  = 'd' // one that is compared by the fields and files of its multipart form
)

// Of returns the fingerprint of a request: SHA-256 over the parts that the rule names,
// each with its tag and its length before it.
func (f *FingerprintRule) Of(req Request) Fingerprint {
	if !f.Enabled {
		return Fingerprint{}
	}
	if req.Header == nil {
		req.Header = func(string) []string { return nil }
	}
	path, query, hasQuery := strings.Cut(req.Target, "?")
	b := make([]byte, 0, 1024)
	b = append(b, FingerprintVersion)
	if slices.Contains(f.Parts, PartMethod) {
		b = appendPart(append(b, tagMethod), req.Method)
	}
	if slices.Contains(f.Parts, PartPath) {
		b = appendPart(append(b, tagPath), withoutSession(path, req.Header))
	}
	if slices.Contains(f.Parts, PartQuery) && hasQuery {
		b = appendQuery(b, query)
	}
	for _, name := range f.CoveredHeaders(req.Header) {
		b = appendHeader(append(b, tagHeader), name, req.Header(name))
	}
	for _, name := range f.Cookies {
		b = appendValues(appendPart(append(b, tagCookie), name), cookies(req.Header, name))
	}
	h := sha256.New()
	h.Write(b)
	if slices.Contains(f.Parts, PartBody) {
		f.writeBody(h, req)
	}
	return Fingerprint(h.Sum(b[:0])) // b has room, and is not needed any more
}

// CoveredHeaders returns the names of the headers that count: those of the rule, and those that say
// what a request means, where it has them.
func (f *FingerprintRule) CoveredHeaders(header Header) []string {
	names := slices.Clip(f.Headers)
	for _, list := range [][]string{MethodOverrides, meaningful} {
		for _, name := range list {
			if len(header(name)) > 0 {
				names = append(names, name)
			}
		}
	}
	return names
}

// cookies returns the values of a cookie (RFC 6265, 4.2).
func cookies(header Header, name string) (values []string) {
	for _, line := range header("Cookie") {
		for pair := range strings.SplitSeq(line, ";") {
			if given, value, _ := strings.Cut(pair, "="); strings.TrimSpace(given) == name {
				values = append(values, strings.TrimSpace(value))
			}
		}
	}
	return values
}

// withoutSession cuts the session out of a path (/order;jsessionid=…) if there is a cookie with it.
// Java's servers write it into the first page of a session, and take that of the cookie.
func withoutSession(path string, header Header) string {
	before, after, found := strings.Cut(path, ";jsessionid=")
	if !found || len(cookies(header, "JSESSIONID")) == 0 {
		return path
	}
	return before + strings.TrimLeftFunc(after, func(c rune) bool { return c != ';' && c != '/' })
}

// writeBody writes what is compared of a body. One that isn't what the rule takes it for
// is compared byte by byte, and equals none that is.
func (f *FingerprintRule) writeBody(h hash.Hash, req Request) {
	if f.Body == BodyJSON {
		if value, ok := canonicalJSON(req.Body, slices.DeleteFunc(slices.Clone(f.Ignore), isField)); ok {
			writeBytes(h, tagJSON, value)
			return
		}
	}
	if f.Body == BodyExact || !f.writeForm(h, req) {
		writeBytes(h, tagBody, req.Body)
	}
}

// writeBytes writes bytes with a tag and their length before them.
func writeBytes(h hash.Hash, tag byte, b []byte) {
	h.Write(binary.AppendUvarint([]byte{tag}, uint64(len(b))))
	h.Write(b)
}

// appendHeader appends a header's name and all its values in order. Names have no case.
func appendHeader(b []byte, name string, values []string) []byte {
	return appendValues(appendPart(b, strings.ToLower(name)), values)
}

func appendValues(b []byte, values []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(values)))
	for _, v := range values {
		b = appendPart(b, v)
	}
	return b
}

// appendQuery appends the canonical query: parameters sorted by name, those of one name
// in the order they were sent, each byte for byte. A query that net/url can't parse
// whole (a semicolon, a broken escape) is appended as it stands: nobody knows in which
// order, or how, the upstream reads it.
func appendQuery(b []byte, query string) []byte {
	if strings.IndexByte(query, '&') < 0 { // one parameter has only one order
		return appendPart(append(b, tagQuery, 1), query)
	}
	parameters, ok := sortedQuery(query)
	if !ok {
		return appendPart(append(b, tagRaw), query)
	}
	b = binary.AppendUvarint(append(b, tagQuery), uint64(len(parameters)))
	for _, p := range parameters {
		b = appendPart(b, p.raw)
	}
	return b
}

// A parameter is a piece of a query.
type parameter struct{ name, raw string }

// sortedQuery returns the parameters of a query, sorted by name, and reports whether
// net/url can parse all of them.
func sortedQuery(query string) ([]parameter, bool) {
	var parameters []parameter
	for raw := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(raw, "=")
		plain, err := url.QueryUnescape(name)
		if _, bad := url.QueryUnescape(value); err != nil || bad != nil || strings.Contains(raw, ";") {
			return nil, false
		}
		parameters = append(parameters, parameter{plain, raw})
	}
	slices.SortStableFunc(parameters, func(x, y parameter) int { return strings.Compare(x.name, y.name) })
	return parameters, true
}

// A ReplayScope is the digest of the request headers that must be the same for a response
// to be replayed. The zero ReplayScope stands for a rule that binds responses to none.
type ReplayScope [sha256.Size]byte

// ReplayScope returns the digest of the rule's replay_scope_headers. It is bound to the
// operation's ID, so that equal credentials can't be recognised across records. Of a
// verified token only the subject counts, which is part of the ID: a token that was
// renewed between two tries is another one of the same client.
func (r *Rule) ReplayScope(id driver.ID, header Header, subject *Subject) ReplayScope {
	if len(r.ReplayScopeHeaders) == 0 {
		return ReplayScope{}
	}
	b := make([]byte, 0, 512)
	b = appendPart(b, "idemproxy replay scope 1")
	b = appendPart(b, string(id))
	for _, name := range r.ReplayScopeHeaders {
		if subject != nil && strings.EqualFold(name, "Authorization") {
			continue
		}
		b = appendHeader(b, name, header(name))
	}
	return sha256.Sum256(b)
}
