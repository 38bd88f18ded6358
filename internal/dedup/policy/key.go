package policy

import (
	"net/textproto"
	"strings"
)

// A Key is a client-supplied idempotency key: an opaque string of printable ASCII without spaces
// (0x21 to 0x7E).
type Key string

// A Header holds header fields under their canonical names, like the http.Header that it is converted from.
type Header = textproto.MIMEHeader

// Key reads the idempotency key from the rule's key headers. It returns "" if none is present, and
// an invalid_key rejection if the key is empty, repeated, too long, not printable ASCII, or
// incorrectly quoted.
//
// A value in double quotes is parsed as a Structured Field String (RFC 9651, section 3.3.3), as
// specified by draft-ietf-httpapi-idempotency-key-header.
func (r *Rule) Key(header Header) (Key, *Rejection) {
	found := make([]string, 0, 4) // constant capacity avoids a heap allocation
	for _, name := range r.HeaderName {
		found = append(found, header.Values(name)...)
	}
	switch len(found) {
	case 0:
		return "", nil
	case 1:
		return parseKey(found[0], r.MaxKeyLength)
	default:
		return "", Reject(ReasonInvalidKey, "The idempotency key was sent %d times. Send it once, in one header.", len(found))
	}
}

func parseKey(value string, maxLength int) (Key, *Rejection) {
	raw := value
	if strings.HasPrefix(value, `"`) {
		inner, at, ok := unquote(value)
		if !ok {
			return "", Reject(ReasonInvalidKey, "The idempotency key starts with a double quote but is not a valid quoted string (RFC 9651). The error is at byte %d.", at)
		}
		value = inner
	}
	if value == "" {
		return "", Reject(ReasonInvalidKey, "The idempotency key is empty.")
	}
	if len(value) > maxLength {
		return "", Reject(ReasonInvalidKey, "The idempotency key is longer than %d characters (max_key_length).", maxLength)
	}
	if strings.IndexFunc(value, notPrintable) >= 0 {
		at := strings.IndexFunc(raw, notPrintable) // report the index in the value as sent, including quotes
		return "", Reject(ReasonInvalidKey, "The idempotency key contains a byte outside printable ASCII (0x21 to 0x7E) at index %d.", at)
	}
	return Key(value), nil
}

// unquote parses all of s as a Structured Field String (RFC 9651, section 4.2.5). On failure, it
// returns the index of the first invalid byte.
func unquote(s string) (inner string, at int, ok bool) {
	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\':
			i++
			if i == len(s) || s[i] != '"' && s[i] != '\\' {
				return "", i, false
			}
			b.WriteByte(s[i])
		case c == '"':
			return b.String(), i + 1, i == len(s)-1
		case c < 0x20 || c > 0x7E:
			return "", i, false
		default:
			b.WriteByte(c)
		}
	}
	return "", len(s), false
}

// notPrintable reports whether c is a space or is outside printable ASCII. It returns true for
// U+FFFD, which stands in for invalid UTF-8.
func notPrintable(c rune) bool { return c < 0x21 || c > 0x7E }

// IsHopByHop reports whether a header applies only to a single connection (RFC 9110, section 7.6.1).
// Such headers are neither forwarded nor recorded.
func IsHopByHop(name string) bool {
	switch textproto.CanonicalMIMEHeaderKey(name) {
	case "Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade":
		return true
	}
	return false
}
