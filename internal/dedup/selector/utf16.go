package selector

import (
	"bytes"
	"slices"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
)

// isUTF16 reports whether body begins with a byte order mark of UTF-16, or with an ASCII character
// in that encoding (XML 1.0, appendix F).
func isUTF16(body []byte) bool {
	start := string(body[:min(len(body), 2)])
	return start == "\xfe\xff" || start == "\xff\xfe" || len(start) == 2 && bytes.IndexByte(body[:2], 0) >= 0
}

// utf16Charset returns the encoding of a body for which isUTF16 is true.
func utf16Charset(body []byte) encoding.Encoding {
	if body[0] == 0 {
		return unicode.UTF16(unicode.BigEndian, unicode.UseBOM)
	}
	return unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)
}

// FromUTF16 returns a copy of req whose body is in UTF-8, and is parsed as XML. It returns false
// unless the body is valid UTF-16.
func (req Request) FromUTF16() (Request, bool) {
	if !isUTF16(req.Body) {
		return req, false
	}
	text, err := convert(utf16Charset(req.Body), req.Body)
	if err != nil {
		return req, false
	}
	req.Body = slices.Concat([]byte("\ufeff"), text) // the mark overrides the body's labels
	return req.WithXML(), true
}
