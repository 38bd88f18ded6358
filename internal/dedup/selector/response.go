package selector

import (
	"bytes"
	"net/textproto"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/unicode"
)

// A Text is the body of a response in UTF-8, without a byte order mark.
type Text struct {
	Bytes []byte // nil if the body is not text

	Lossy    bool // invalid bytes were replaced, so any value may have been misread
	Disputed bool // the character set may be another, so a pattern may have misread the letters
}

// DecodeResponse converts the body of a response. Its labels are often false, and valid UTF-8 is
// hardly ever anything else, so they count only for other bodies. The XML declaration comes before
// Content-Type.
func DecodeResponse(header textproto.MIMEHeader, body []byte) Text {
	if isASCII(body) {
		return Text{Bytes: body}
	}

	labels := legacyCharsets(declaredCharset(body), headerCharset(header))
	charset, isDisputed := unicode.UTF8BOM, false
	switch {
	case isUTF16(body):
		charset = utf16Charset(body)
		isDisputed = body[0] == 0 || body[1] == 0 // without a byte order mark, it may be binary
	case len(labels) == 0, len(TrimBOM(body)) < len(body):
	case utf8.Valid(body) && labels[0] != "iso-2022-jp": // which uses only ASCII's bytes
		isDisputed = true
	default:
		charset, _ = htmlindex.Get(labels[0])
		isDisputed = len(labels) > 1
	}

	text, err := charset.NewDecoder().Bytes(body)
	if err != nil || bytes.IndexByte(text, 0) >= 0 {
		return Text{}
	}
	isUnchanged := bytes.Equal(text, TrimBOM(body))
	return Text{Bytes: text, Lossy: !isUnchanged && bytes.Contains(text, replacement), Disputed: isDisputed}
}

// legacyCharsets returns the distinct names of the known character sets, other than Unicode's, that
// have the given labels.
func legacyCharsets(labels ...string) (names []string) {
	for _, label := range labels {
		charset, _ := htmlindex.Get(label)
		if name, err := htmlindex.Name(charset); err == nil && !strings.HasPrefix(name, "utf-") {
			names = append(names, name)
		}
	}
	return slices.Compact(names)
}

// XML parses the text. The result has no values if the text is not readable XML.
func (t Text) XML() *XML {
	if !bytes.HasPrefix(bytes.TrimLeft(t.Bytes, xmlSpace), []byte("<")) {
		return &XML{}
	}
	document, _ := parseText(t.Bytes)
	return newXML(document)
}
