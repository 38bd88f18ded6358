package policy

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"

	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/store/driver"
)

// CookieDigest returns a digest of all cookies in a request. The digest includes id, so that
// sessions cannot be correlated across records.
func CookieDigest(id driver.ID, header Header) string {
	b := appendPart(appendPart(nil, "idemproxy cookies 1"), string(id))
	sum := sha256.Sum256(append(b, selector.CookieSet(header, "*")...))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// SessionDigest is like CookieDigest, but covers only the cookies that the Set-Cookie lines name.
func SessionDigest(id driver.ID, header Header, setCookies []string) string {
	b := appendPart(appendPart(nil, "idemproxy session 1"), string(id))
	for _, line := range setCookies {
		name, _ := SplitSetCookie(line)
		b = appendPart(b, selector.CookieSet(header, name))
	}
	sum := sha256.Sum256(b)
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// SplitSetCookie returns the name and value in a Set-Cookie line, even if net/http would reject
// them.
func SplitSetCookie(line string) (name, value string) {
	pair, _, _ := strings.Cut(line, ";")
	name, value, _ = strings.Cut(pair, "=")
	return strings.TrimSpace(name), strings.TrimSpace(value)
}

// ReplacesSession reports whether a Set-Cookie line replaces a session cookie of the request.
//
// A cookie counts as a session cookie if it is HttpOnly, has "sess" in its name, and has a long
// value. HttpOnly rules out analytics cookies, which scripts write. The name and length rule out
// guessable cookies, such as a locale or a return path.
func ReplacesSession(header Header, line string) bool {
	const minLength = 16
	name, value := SplitSetCookie(line)
	httpOnly := slices.ContainsFunc(strings.Split(line, ";")[1:], func(a string) bool { return strings.EqualFold(strings.TrimSpace(a), "HttpOnly") })
	isSession := httpOnly && strings.Contains(strings.ToLower(name), "sess") && len(value) >= minLength
	return isSession && ChangesCookie(header, name, value) &&
		slices.ContainsFunc(selector.Cookies(header, name), func(sent string) bool { return len(sent) >= minLength })
}

// ChangesCookie reports whether the request has the named cookie, and its value is not the given
// one.
func ChangesCookie(header Header, name, value string) bool {
	sent := selector.Cookies(header, name)
	return len(sent) > 0 && !slices.Contains(sent, value)
}
