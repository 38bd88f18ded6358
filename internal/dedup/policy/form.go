package policy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash"
	"mime"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// maxFields is the maximum number of fields in a URL-encoded form that is compared field by field.
// The limit bounds memory use, because a field can be as short as two bytes but takes much more
// memory once parsed.
const maxFields = 10_000

// maxDisposition limits the length of a part's Content-Disposition header, which is much slower to
// parse than the rest of the body.
const maxDisposition = 8 << 10

// maxParsed limits the total size of a multipart form's part headers, and of the values that one
// selector finds in a body. Both take many times their size in memory, which no limit accounts for.
const maxParsed = 1 << 20

// Errors returned by multipartForm.
var (
	errMalformedForm = errors.New("malformed multipart form")
	errComplexForm   = errors.New("part headers exceed maxParsed")
)

// Media types of HTML forms.
const (
	typeURLEncoded = "application/x-www-form-urlencoded"
	typeMultipart  = "multipart/form-data"
)

// writeForm hashes the fields and files of a form, stably sorted by name, and skips the ignored
// ones. It returns false and writes nothing if the body is not a form or if parsers could disagree
// about its contents.
func (f *FingerprintRule) writeForm(h hash.Hash, req Request) bool {
	switch media, boundary := formType(req.Header); media {
	case typeURLEncoded:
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
	case typeMultipart:
		parts, err := multipartForm(req.Body, boundary)
		if err != nil {
			return false
		}
		parts = slices.DeleteFunc(parts, func(p formPart) bool { return f.ignores(p.name) })
		sortByName(parts, func(p *formPart) string { return p.name })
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

// ignores reports whether a form field is excluded from the fingerprint.
func (f *FingerprintRule) ignores(field string) bool {
	return slices.ContainsFunc(f.Ignore, func(name string) bool {
		end, anyBefore := strings.CutPrefix(name, "*")
		return name == field || anyBefore && strings.HasSuffix(field, end)
	})
}

// isField reports whether an entry of fingerprint.ignore is a form field name rather than a JSON
// pointer.
func isField(ignored string) bool { return !strings.HasPrefix(ignored, "/") }

// formType returns the request's media type and multipart boundary. Both are empty if Content-Type
// is missing, repeated, or malformed, or if it is plain JSON, which is too common to parse every time.
func formType(header Header) (media, boundary string) {
	values := header.Values("Content-Type")
	if len(values) != 1 || values[0] == "application/json" {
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

// A headerLine is a header field of a formPart. The name is lowercase.
type headerLine struct{ name, value string }

// multipartForm returns the parts of a multipart form in order. It rejects a preamble, an epilogue,
// line endings other than CRLF, and folded header lines. Parsers are known to disagree on these
// constructs, and real clients do not send them.
func multipartForm(body []byte, boundary string) ([]formPart, error) {
	delimiter := []byte("\r\n--" + boundary)
	rest, ok := bytes.CutPrefix(body, delimiter[2:])
	if !ok {
		return nil, errMalformedForm
	}
	var parts []formPart
	for parsed := 0; ; {
		if end, last := bytes.CutPrefix(rest, []byte("--")); last {
			if len(end) > 0 && string(end) != "\r\n" {
				return parts, errMalformedForm
			}
			return parts, nil
		}
		var raw []byte
		if rest, ok = bytes.CutPrefix(rest, []byte("\r\n")); ok {
			raw, rest, ok = bytes.Cut(rest, delimiter)
		}
		header, content, complete := bytes.Cut(raw, []byte("\r\n\r\n"))
		if !ok || !complete {
			return nil, errMalformedForm
		}
		if parsed += len(header); parsed > maxParsed {
			return nil, errComplexForm
		}
		part, ok := parsePart(header, content)
		if !ok {
			return nil, errMalformedForm
		}
		parts = append(parts, part)
	}
}

func parsePart(header, content []byte) (p formPart, ok bool) {
	p.content, p.header = content, make([]headerLine, 0, bytes.Count(header, []byte("\r\n"))+1)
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

// canonicalHeader encodes the part's header fields, stably sorted by name.
func (p *formPart) canonicalHeader() []byte {
	sortByName(p.header, func(line *headerLine) string { return line.name })
	b := binary.AppendUvarint([]byte{tagHeader}, uint64(len(p.header)))
	for _, line := range p.header {
		b = appendPart(appendPart(b, line.name), line.value)
	}
	return b
}
