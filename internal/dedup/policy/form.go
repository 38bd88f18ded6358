package policy

import (
	"bytes"
	"encoding/binary"
	"hash"
	"slices"
	"strings"

	"idemproxy/internal/dedup/selector"
)

// maxFields is the maximum number of fields in a URL-encoded form that is compared field by field.
// The limit bounds memory use, because a field can be as short as two bytes but takes much more
// memory once parsed.
const maxFields = 10_000

// writeForm hashes the fields and files of a form, stably sorted by name, and skips the ignored
// ones. It returns false and writes nothing if the body is not a form or if parsers could disagree
// about its contents.
func (f *FingerprintRule) writeForm(h hash.Hash, req selector.Request) bool {
	media, boundary := selector.FormType(req.Header)
	switch media {
	case selector.TypeURLEncoded:
		// A body with a quote or angle bracket is probably not a form, but JSON or XML sent with
		// curl's default content type, application/x-www-form-urlencoded.
		if bytes.Count(req.Body, []byte("&")) >= maxFields || bytes.ContainsAny(req.Body, `"<`) {
			return false
		}
		fields, ok := sortedQuery(string(req.Body))
		if !ok {
			return false
		}
		fields = slices.DeleteFunc(fields, func(p parameter) bool { return f.ignores(p.name) })
		h.Write(binary.AppendUvarint([]byte{tagForm}, uint64(len(fields))))
		for _, p := range fields {
			writeBytes(h, tagForm, []byte(p.raw))
		}
		return true
	case selector.TypeMultipart:
		parts, err := selector.ParseMultipart(req.Body, boundary)
		if err != nil {
			return false
		}
		parts = slices.DeleteFunc(parts, func(p selector.FormPart) bool { return f.ignores(p.Name) })
		sortByName(parts, func(p *selector.FormPart) string { return p.Name })
		h.Write(binary.AppendUvarint([]byte{tagParts}, uint64(len(parts))))
		for _, p := range parts {
			h.Write(canonicalHeader(p))
			writeBytes(h, tagParts, p.Content)
		}
		return true
	default:
		return false
	}
}

// ignores reports whether a form field is excluded from the fingerprint.
func (f *FingerprintRule) ignores(field string) bool {
	return slices.ContainsFunc(f.Ignore, func(name string) bool {
		if end, anyBefore := strings.CutPrefix(name, "*"); anyBefore {
			return strings.HasSuffix(field, end)
		}
		return name == field
	})
}

// isField reports whether an entry of fingerprint.ignore is a form field name rather than a JSON
// pointer.
func isField(ignored string) bool { return !strings.HasPrefix(ignored, "/") }

// canonicalHeader sorts the part's header fields stably by name, and encodes them.
func canonicalHeader(p selector.FormPart) []byte {
	sortByName(p.Header, func(line *selector.HeaderLine) string { return line.Name })
	b := binary.AppendUvarint([]byte{tagHeader}, uint64(len(p.Header)))
	for _, line := range p.Header {
		b = appendPart(appendPart(b, line.Name), line.Value)
	}
	return b
}
