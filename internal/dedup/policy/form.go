package policy

import (
	"bytes"
	"encoding/binary"
	"hash"
	"mime"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// maxFields is how many fields an urlencoded form may have to be compared by them: each
// takes more memory than its two bytes.
const maxFields = 10_000

// maxDisposition is how long the line may be that names a part, for a form to be read: it
// takes much longer to parse than any other byte of a body.
const maxDisposition = 8 << 10

// The types of a form, as HTML sends it.
const (
	typeURLEncoded = "application/x-www-form-urlencoded"
	typeMultipart  = "multipart/form-data"
)

// writeForm writes the fields and files of a form that aren't ignored, sorted by name, those
// of one name in their order, each byte for byte. It reports false, and has written nothing,
// when the body is no form that all its readers understand in the same way.
func (f *FingerprintRule) writeForm(h hash.Hash, req Request) bool {
	switch media, boundary := formType(req.Header); media {
	case typeURLEncoded:
		// A quote or an angle bracket is JSON or XML under the type that curl sends by default.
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
	case typeMultipart:
		parts, ok := multipartForm(req.Body, boundary)
		if !ok {
			return false
		}
		parts = slices.DeleteFunc(parts, func(p formPart) bool { return f.ignores(p.name) })
		slices.SortStableFunc(parts, func(a, b formPart) int { return strings.Compare(a.name, b.name) })
		h.Write(binary.AppendUvarint([]byte{tagParts}, uint64(len(parts))))
		for _, p := range parts {
			h.Write(p.canonicalHeader())
			writeBytes(h, tagParts, p.content)
		}
		return true
	default:
		return false
	}
}

// ignores reports whether a field of a form doesn't count.
func (f *FingerprintRule) ignores(field string) bool {
	return slices.ContainsFunc(f.Ignore, func(name string) bool {
		end, anyBefore := strings.CutPrefix(name, "*")
		return name == field || anyBefore && strings.HasSuffix(field, end)
	})
}

// isField reports whether what is ignored is a field of a form, not a JSON pointer.
func isField(ignored string) bool { return !strings.HasPrefix(ignored, "/") }

// formType returns the type of a form and, of a multipart one, its boundary; "" if the
// request says that it is something else, or says it twice.
func formType(header Header) (media, boundary string) {
	values := header("Content-Type")
	if len(values) != 1 {
		return "", ""
	}
	media, params, err := mime.ParseMediaType(values[0])
	switch {
	case err != nil, media == typeMultipart && params["boundary"] == "":
		return "", ""
	default:
		return media, params["boundary"]
	}
}

// A formPart is a field or a file of a multipart form (RFC 7578).
type formPart struct {
	name    string
	file    bool
	header  []headerLine
	content []byte
}

// A headerLine is a line of the header of a part, its name in lower case.
type headerLine struct{ name, value string }

// multipartForm returns the parts of a multipart form in their order. It is strict where
// readers are known to differ: there may be nothing before the first boundary and after
// the last, no other end of a line than CRLF, and no folded line. Whoever sends forms
// sends them so.
func multipartForm(body []byte, boundary string) ([]formPart, bool) {
	delimiter := []byte("\r\n--" + boundary)
	rest, ok := bytes.CutPrefix(body, delimiter[2:])
	if !ok {
		return nil, false
	}
	var parts []formPart
	for {
		if end, last := bytes.CutPrefix(rest, []byte("--")); last {
			return parts, len(end) == 0 || string(end) == "\r\n"
		}
		var raw []byte
		if rest, ok = bytes.CutPrefix(rest, []byte("\r\n")); ok {
			raw, rest, ok = bytes.Cut(rest, delimiter)
		}
		if !ok {
			return nil, false
		}
		part, ok := parsePart(raw)
		if !ok {
			return nil, false
		}
		parts = append(parts, part)
	}
}

func parsePart(raw []byte) (p formPart, ok bool) {
	header, content, ok := bytes.Cut(raw, []byte("\r\n\r\n"))
	if !ok {
		return p, false
	}
	p.content = content
	dispositions := 0
	for line := range strings.SplitSeq(string(header), "\r\n") {
		name, value, ok := strings.Cut(line, ":")
		if !ok || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(value) {
			return p, false
		}
		name = strings.ToLower(name)
		p.header = append(p.header, headerLine{name, strings.Trim(value, " \t")})
		if name != "content-disposition" {
			continue
		}
		if len(value) > maxDisposition {
			return p, false
		}
		disposition, params, err := mime.ParseMediaType(value)
		if err != nil || disposition != "form-data" {
			return p, false
		}
		if p.name, ok = params["name"]; !ok {
			return p, false
		}
		_, p.file = params["filename"]
		dispositions++
	}
	return p, dispositions == 1
}

// canonicalHeader has the lines of the header sorted by name, those of one name in their order.
func (p *formPart) canonicalHeader() []byte {
	slices.SortStableFunc(p.header, func(a, b headerLine) int { return strings.Compare(a.name, b.name) })
	b := binary.AppendUvarint([]byte{tagHeader}, uint64(len(p.header)))
	for _, line := range p.header {
		b = appendPart(appendPart(b, line.name), line.value)
	}
	return b
}
