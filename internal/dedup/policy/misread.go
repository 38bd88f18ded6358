package policy

import (
	"bytes"
	"strings"
	"unicode/utf8"
)

// A response's character set is sometimes a guess. A condition that may have matched only because
// the guess is wrong lists the response as failed, but never frees its key.

// mayHaveMisread reports whether c could match only because the body's character set is wrong.
func (e *examination) mayHaveMisread(c ValueCondition) bool {
	switch p := c.pattern(); {
	case c.Header != "":
		return false
	case p == nil:
		return e.textBody().Lossy
	case e.textBody().Lossy || e.textBody().Disputed:
		return p.readsBeyondASCII(e.textBody().Bytes)
	default:
		return c.BodyNotMatches != nil && e.hidesMatch(p)
	}
}

// hidesMatch reports whether decoding the body has garbled letters of p, which didn't match. That
// happens to UTF-8 with a stray byte and a false label, which looks like valid Latin-1.
func (e *examination) hidesMatch(p *Pattern) bool {
	text := e.textBody().Bytes
	hasLetters := strings.ContainsFunc(p.expression.String(), func(r rune) bool { return r >= utf8.RuneSelf })
	return hasLetters && text != nil && !bytes.Equal(text, e.plainBody()) && p.expression.Match(e.plainBody())
}

// readsBeyondASCII reports whether matching p gets as far as text's first character outside of
// ASCII. Before that, all character sets agree, so a pattern such as ^OK is reliable.
func (p *Pattern) readsBeyondASCII(text []byte) bool {
	in := bytes.NewReader(text)
	p.expression.MatchReader(in)
	read := text[:len(text)-in.Len()]
	return bytes.ContainsFunc(read, func(r rune) bool { return r >= utf8.RuneSelf })
}
