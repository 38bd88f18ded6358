package policy

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
)

// checkKeyFrom checks where derived keys come from.
func (r *Rule) checkKeyFrom(c *setting.Errors) {
	derives := r.MissingHeader == MissingDerive
	c.Require(derives || len(r.KeyFrom) == 0, "key_from", "has no effect unless missing_header is derive")
	c.Require(!derives || len(r.KeyFrom) > 0, "key_from", "say where keys come from, such as [{header: X-GitHub-Delivery}]")
	anyone := len(r.IdentityHeaders())+len(r.Fingerprint.Headers)+len(r.Fingerprint.Cookies) == 0 && r.Identity.JWT.Claim == ""
	for i, s := range r.KeyFrom {
		at := fmt.Sprintf("key_from[%d]", i)
		c.Require(r.checkKeyPlace(c, at, s.place())+given(len(s.All) > 0, s.Fingerprint != 0, s.Pass) == 1, at, "set exactly one of header, json, query, form, all, fingerprint and pass")
		for j, place := range s.All {
			in := fmt.Sprintf("%s.all[%d]", at, j)
			c.Require(r.checkKeyPlace(c, in, place) == 1, in, "set exactly one of header, json, query and form")
		}
		c.Require(!s.Pass || i == len(r.KeyFrom)-1, at, "pass: what comes after it is never tried, so put it last")
		c.Require(s.Fingerprint == 0 || s.Fingerprint >= time.Millisecond, at+".fingerprint", "must be at least 1ms, such as 10s")
		c.Require(s.Fingerprint == 0 || r.Fingerprint.Enabled, at+".fingerprint", "needs a fingerprint, and fingerprint.enabled is false")
		c.Require(s.Fingerprint == 0 || !r.Fingerprint.Enabled || !anyone, at+".fingerprint", "would take two clients who send the same for one: name the cookie of their session, such as fingerprint: {cookies: [PHPSESSID]}, or set identity_header")
		c.Require(s.Fingerprint == 0 || i == len(r.KeyFrom)-1, at+".fingerprint", "every request has one: what comes after it is never tried, so put it last")
	}
}

// checkKeyPlace checks a place of a key, and returns how many fields are set.
func (r *Rule) checkKeyPlace(c *setting.Errors, at string, p Selector) int {
	checkHeader(c, at+".header", p.Header)
	c.Require(p.Header == "" || !hasName(r.HeaderName, p.Header), at+".header", "is the key header, and this is for requests without it")
	c.Require(p.JSON == "" || isPointer(p.JSON), at+".json", notAPointer)
	return given(p.Header, p.JSON, p.Query, p.Form)
}

// given counts the settings that are not zero.
func given[T comparable](settings ...T) (n int) {
	var zero T
	for _, s := range settings {
		if s != zero {
			n++
		}
	}
	return n
}

// checkToken checks how clients' tokens are verified.
func (r *Rule) checkToken(c *setting.Errors) {
	t := r.Identity.JWT
	oneOf(c, "identity.jwt.on_invalid", t.OnInvalid, InvalidReject, InvalidMissing)
	keys := given(string(t.JWKSURL), t.JWKSFile, t.SecretFile)
	if t.Claim == "" {
		c.Require(keys == 0 && t.Issuer == "" && t.Audience == "", "identity.jwt", "has no effect without claim, such as claim: sub")
		return
	}
	c.Require(keys == 1, "identity.jwt", "set exactly one of jwks_url, jwks_file and secret_file: a token that nobody verifies names nobody")
	c.Require(t.JWKSURL == "" || isHTTP(t.JWKSURL), "identity.jwt.jwks_url", "must be an http:// or https:// URL without a user, such as https://id.example.com/.well-known/jwks.json")
	c.Require(r.IdentityHeader == "", "identity_header", "is short for identity.headers: with identity.jwt, name it there")
	c.Require(!hasName(r.Identity.Headers, "Authorization"), "identity.headers", "has Authorization, where identity.jwt finds the token: a renewed token would be another client")
	c.Require(!hasName(r.HeaderName, "Authorization"), "header_name", "is where identity.jwt finds the token: a client is not its key")
}

// checkErrors checks what the proxy's own responses look like.
func (r *Rule) checkErrors(c *setting.Errors) {
	oneOf(c, "errors.format", r.Errors.Format, ErrorsProblem, ErrorsSimple)
	for _, reason := range slices.Sorted(maps.Keys(r.Errors.Codes)) {
		at := "errors.codes." + string(reason)
		c.Require(slices.Contains(Reasons(), reason), at, "is no code of this program; the table of responses in docs/rules.md has them")
		code := r.Errors.Codes[reason]
		c.Require(code != "" && strings.IndexFunc(code, notPrintable) < 0, at, "must be a word of printable ASCII without spaces, such as IDEMPOTENCY_CONFLICT")
	}
}

// checkCORS checks that browsers can send these origins.
func (r *Rule) checkCORS(c *setting.Errors) {
	for i, o := range r.CORS.Origins {
		at, origin := fmt.Sprintf("cors.origins[%d]", i), originOf(o)
		c.Require(origin != "", at, "must be the origin of your pages, such as https://shop.example; list each of them")
		c.Require(origin == "" || origin == o, at, "browsers send scheme, host and port alone: write %s", origin)
	}
}

// originOf returns the origin of a URL as browsers send it, or "" if there is none. Without a scheme
// it is taken for https.
func originOf(s string) string {
	if !strings.Contains(s, "://") {
		s = "https://" + s
	}
	u, err := url.Parse(s)
	if err != nil || u.Host == "" || u.Host == "null" || strings.ContainsFunc(u.Host, func(c rune) bool { return c == '*' || c > '~' }) {
		return ""
	}
	host := strings.ToLower(u.Host)
	if port := map[string]string{"http": ":80", "https": ":443"}[u.Scheme]; port != "" {
		host = strings.TrimSuffix(host, port)
	}
	return u.Scheme + "://" + host
}

const notAPointer = "not a JSON pointer (RFC 6901): begin each member with a slash, such as /id or /event/id; an element of an array is its number, not *"

// isPointer reports whether s is a JSON pointer to less than the whole document.
func isPointer(s string) bool {
	if !strings.HasPrefix(s, "/") || strings.Contains(s+"/", "/*/") {
		return false
	}
	plain := strings.NewReplacer("~0", "", "~1", "").Replace(s)
	return !strings.Contains(plain, "~")
}

// isURL reports whether s is an absolute URL that can stand in a Link header.
func isURL(s string) bool {
	u, err := url.Parse(s)
	return err == nil && u.Host != "" && !strings.ContainsAny(s, "<> \"")
}

// isHTTP reports whether s is a URL that can be asked, without a password in it.
func isHTTP(s URL) bool {
	u, err := url.Parse(string(s))
	return err == nil && u.Host != "" && u.User == nil && (u.Scheme == "http" || u.Scheme == "https")
}
