package policy

import (
	"encoding/json/jsontext"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"idemproxy/internal/dedup/selector"
)

// This file validates the settings that read a request: its key, its client's identity, its
// fingerprint, and its reference.

// checkHeaders validates all header names and checks that no header is used for two purposes.
func (v *validator) checkHeaders() {
	r := v.rule
	if len(r.HeaderName) == 0 && r.MissingHeader == MissingReject {
		v.errs.Add("header_name", "is required when missing_header is \"reject\"; use a header name such as Idempotency-Key")
	}
	v.checkNames("header_name", r.HeaderName)
	if !r.TenantIsHost() {
		v.checkHeader("tenant_header", r.TenantHeader)
	}
	v.checkHeader("identity_header", r.IdentityHeader)
	v.checkHeader("replay_header", r.ReplayHeader)

	if r.TenantHeader == "" && r.RequireTenant != nil {
		v.errs.Add("require_tenant", "has no effect without tenant_header")
	}
	if r.IdentityHeader != "" && len(r.Identity.Headers) > 0 {
		v.errs.Add("identity_header", "is shorthand for identity.headers; set only one of them")
	}
	v.checkNames("identity.headers", r.Identity.Headers)
	oneOf(v, "identity.on_missing", r.Identity.OnMissing, IdentityReject, IdentityAnonymous)
	v.checkNames("fingerprint.headers", r.Fingerprint.Headers)
	v.checkNames("replay_scope_headers", r.ReplayScopeHeaders)
	v.checkNames("drop_response_headers", r.DropResponseHeaders)

	for i, h := range r.IdentityHeaders() {
		at := "identity_header"
		if r.IdentityHeader == "" {
			at = fmt.Sprintf("identity.headers[%d]", i)
		}
		if hasName(r.HeaderName, h) {
			v.errs.Add(at, "must differ from header_name")
		}
		if strings.EqualFold(h, r.TenantHeader) {
			v.errs.Add(at, "must differ from tenant_header")
		}
	}
	if hasName(r.HeaderName, r.TenantHeader) {
		v.errs.Add("tenant_header", "must differ from header_name")
	}
}

// headerVariable matches the variable names that servers and frameworks use for headers, such as
// HTTP_X_ACCOUNT and req.headers.x. They are syntactically valid header names, but no client sends
// them.
var headerVariable = regexp.MustCompile(`(?i)(^http_|\bheaders?\.)[\w-]+$`)

// checkHeader validates a header name, which may be empty.
func (v *validator) checkHeader(at, name string) {
	if strings.EqualFold(name, "Host") {
		v.errs.Add(at, "Host cannot be used here; to match a host, use the route's host setting, and to give each host its own keys, set tenant_header to Host")
	}
	valid := httpguts.ValidHeaderFieldName(name) &&
		!strings.ContainsAny(name, "$*") && !headerVariable.MatchString(name)
	if name != "" && !valid {
		v.errs.Add(at, notAHeader)
	}
}

// checkNames validates a list of header names.
func (v *validator) checkNames(path string, names []string) {
	for i, n := range names {
		at := path
		if len(names) > 1 || path != "header_name" {
			at = fmt.Sprintf("%s[%d]", path, i)
		}
		v.checkHeader(at, n)
		v.errs.Require(n != "", at, notAHeader)
		v.errs.Require(slices.IndexFunc(names, func(m string) bool {
			return strings.EqualFold(m, n)
		}) == i, at, "is listed twice")
	}
}

func (v *validator) checkFingerprint() {
	r := v.rule
	f := r.Fingerprint
	oneOf(v, "fingerprint.body", f.Body, BodyAuto, BodyExact, BodyJSON, BodyXML)
	if f.Body == BodyXML && r.keyedByFingerprint() {
		v.errs.Add("fingerprint.body",
			"can't be \"xml\" with a fingerprint in key_from, because some clients write each attempt differently, which would then execute again; take the key from a value, such as {xml: /Envelope/Body/pay/orderNo}")
	}
	for i, p := range f.Parts {
		oneOf(v, fmt.Sprintf("fingerprint.parts[%d]", i), p, PartMethod, PartPath, PartQuery, PartBody)
		v.errs.Require(slices.Index(f.Parts, p) == i, fmt.Sprintf("fingerprint.parts[%d]", i), "is listed twice")
	}
	for i, name := range f.Cookies {
		if !httpguts.ValidHeaderFieldName(name) || strings.Contains(name, "*") {
			v.errs.Add(fmt.Sprintf("fingerprint.cookies[%d]", i), "must be a cookie name, such as PHPSESSID")
		}
		v.errs.Require(slices.Index(f.Cookies, name) == i, fmt.Sprintf("fingerprint.cookies[%d]", i), "is listed twice")
	}
	for i, ignored := range f.Ignore {
		v.checkIgnored(fmt.Sprintf("fingerprint.ignore[%d]", i), ignored)
	}

	if !r.UsesFingerprint() && len(f.Ignore)+len(f.Headers)+len(f.Cookies) > 0 {
		v.errs.Add("fingerprint.enabled", "is false, so the headers, cookies, and ignore settings have no effect; remove them")
	}
	if f.Enabled && len(f.Parts)+len(f.Headers)+len(f.Cookies) == 0 {
		v.errs.Add("fingerprint.parts", "must not be empty; to disable fingerprinting, set enabled to false")
	}
}

// checkIgnored validates an entry of fingerprint.ignore.
func (v *validator) checkIgnored(at, ignored string) {
	f := v.rule.Fingerprint
	switch {
	case f.Body == BodyXML:
		v.errs.Require(selector.IsXMLPath(ignored), at, notAnXMLPath)
	case isField(ignored) && !strings.HasPrefix(ignored, "$."): // "$." begins JSONPath, not a field's name
		if strings.Trim(ignored, "*") == "" || strings.LastIndex(ignored, "*") > 0 {
			v.errs.Add(at, "must be a form field name; the wildcard \"*\" is allowed only as a prefix (for example, \"*_token\" matches csrf_token)")
		}
		if f.Body == BodyExact {
			v.errs.Add(at, "is a form field, which has no effect while fingerprint.body is \"exact\"")
		}
	default:
		v.errs.Require(isPointer(ignored), at, notAPointer)
		if f.Body != BodyJSON && isPointer(ignored) {
			v.errs.Add(at, "is a JSON pointer or an XML path, which has no effect unless fingerprint.body is \"json\" or \"xml\"")
		}
	}
}

// checkKeyFrom validates the sources of derived keys.
func (v *validator) checkKeyFrom() {
	r := v.rule
	if r.MissingHeader == MissingReject && len(r.KeyFrom) > 0 {
		v.errs.Add("key_from", "has no effect unless missing_header is \"derive\" or \"pass-through\"")
	}
	if r.MissingHeader == MissingPassThrough && len(r.KeyFrom)+len(r.HeaderName) == 0 {
		v.errs.Add("key_from", "is required, because the route has no key header; select the value that identifies an operation or event, such as [{json: /id}]")
	}
	if r.MissingHeader == MissingDerive && len(r.KeyFrom) == 0 {
		v.errs.Add("key_from", "is required when missing_header is \"derive\"; list the key sources, such as [{header: X-GitHub-Delivery}]")
	}

	for i, s := range r.KeyFrom {
		at := fmt.Sprintf("key_from[%d]", i)
		values := v.checkKeySelector(at, s.Selector)
		v.errs.Require(values+countSet(len(s.All) > 0, s.Fingerprint != 0, s.Pass) == 1, at, "set exactly one of these keys: header, json, xml, query, form, cookie, path, all, fingerprint, pass")
		for j, place := range s.All {
			in := fmt.Sprintf("%s.all[%d]", at, j)
			v.errs.Require(v.checkKeySelector(in, place.Selector) == 1, in, "set exactly one of these keys: header, json, xml, query, form, cookie, path")
		}
		v.errs.Require(s.varies(), at+".all", "gives every matching request the same key; add a selector without equals, such as {json: /variables/orderId}")
		isLast := i == len(r.KeyFrom)-1
		if s.Pass && !isLast {
			v.errs.Add(at, "\"pass\" must be the last source, because later sources are never tried")
		}
		if s.Fingerprint != 0 {
			v.checkFingerprintSource(at+".fingerprint", s.Fingerprint, isLast)
		}
	}
}

// checkFingerprintSource validates a source in key_from that uses the fingerprint as the key.
func (v *validator) checkFingerprintSource(at string, window time.Duration, isLast bool) {
	r := v.rule
	if window < time.Millisecond {
		v.errs.Add(at, "must be at least 1ms; a typical value is 10s")
	}
	if !r.Fingerprint.Enabled && !slices.Contains(r.Fingerprint.Parts, PartBody) {
		v.errs.Add(at, "would treat different events as duplicates; add body to the route's fingerprint.parts")
	}
	if r.isAnonymous() && r.RecordResponse != RecordStatus {
		v.errs.Add(at, "would treat identical requests from different clients as duplicates; identify the client, for example with identity: {from: [{cookie: PHPSESSID}]}, or, for a webhook, set record_response to status")
	}
	if !isLast {
		v.errs.Add(at, "must be the last source, because it matches every request")
	}
}

// varies reports whether s can yield more than one key.
func (s *KeySource) varies() bool {
	return len(s.All) == 0 || slices.ContainsFunc(s.All, func(p KeyPart) bool { return p.Equals == "" })
}

// checkIdentityFrom validates the selectors that identify a client.
func (v *validator) checkIdentityFrom() {
	r := v.rule
	for i, s := range r.Identity.From {
		at := fmt.Sprintf("identity.from[%d]", i)
		v.errs.Require(v.checkSelector(at, s) == 1, at, "set exactly one of these keys: header, json, xml, query, form, cookie, path")
		v.errs.Require(slices.Index(r.Identity.From, s) == i, at, "is listed twice")
		if hasName(r.HeaderName, s.Header) {
			v.errs.Add(at+".header", "must differ from header_name")
		}
	}
}

// checkJWT validates identity.jwt.
func (v *validator) checkJWT() {
	r := v.rule
	t := r.Identity.JWT
	oneOf(v, "identity.jwt.on_invalid", t.OnInvalid, InvalidReject, InvalidMissing)
	keys := countSet(string(t.JWKSURL), t.JWKSFile, t.SecretFile)
	if t.Claim == "" {
		v.errs.Require(keys == 0 && t.Issuer == "" && t.Audience == "", "identity.jwt", "has no effect without a claim name; set identity.jwt.claim (for example, to \"sub\")")
		return
	}

	v.errs.Require(keys == 1, "identity.jwt", "set exactly one of jwks_url, jwks_file, or secret_file so that tokens can be verified")
	if t.JWKSURL != "" && !isHTTP(t.JWKSURL) {
		v.errs.Add("identity.jwt.jwks_url", "must be an http:// or https:// URL without credentials, such as https://id.example.com/.well-known/jwks.json")
	}
	v.errs.Require(r.IdentityHeader == "", "identity_header", "cannot be combined with identity.jwt; list the header in identity.headers instead")
	if hasName(r.Identity.Headers, "Authorization") {
		v.errs.Add("identity.headers", "must not include Authorization when identity.jwt is set, because a refreshed token would count as a different client")
	}
	if hasName(r.HeaderName, "Authorization") {
		v.errs.Add("header_name", "must not be Authorization, which carries the token for identity.jwt")
	}
}

func (v *validator) checkReference() {
	r := v.rule
	ref := r.Reference
	v.errs.Require(v.checkSelector("reference", ref) <= 1, "reference", "set only one of these keys: header, json, xml, query, form, cookie, path")
	const logged = "must not be a value that identifies the client, because references are logged; select a business identifier, such as an order number"
	if r.isCredentialHeader(ref.Header) {
		v.errs.Add("reference.header", logged)
	}
	if slices.Contains(r.Fingerprint.Cookies, ref.Cookie) {
		v.errs.Add("reference.cookie", logged)
	}
	identifies := func(s selector.Selector) bool {
		coversCookie := ref.Cookie != "" && selector.MatchesCookie(s.Cookie, ref.Cookie)
		return s == ref || coversCookie
	}
	if ref != (selector.Selector{}) && slices.ContainsFunc(r.Identity.From, identifies) {
		v.errs.Add("reference", logged)
	}
	if strings.HasSuffix(ref.Cookie, "*") {
		v.errs.Add("reference.cookie", "must be the name of one cookie, without a wildcard")
	}
}

// checkKeySelector is like checkSelector, for a selector in key_from.
func (v *validator) checkKeySelector(at string, p selector.Selector) int {
	if p.Header != "" && hasName(v.rule.HeaderName, p.Header) {
		v.errs.Add(at+".header", "must differ from header_name, because key_from applies only to requests without that header")
	}
	return v.checkSelector(at, p)
}

// checkSelector validates p and returns the number of fields set in p.
func (v *validator) checkSelector(at string, p selector.Selector) int {
	v.checkHeader(at+".header", p.Header)
	if p.JSON != "" && !isPointer(p.JSON) {
		v.errs.Add(at+".json", notAPointer)
	}
	if p.XML != "" && !selector.IsXMLPath(p.XML) {
		v.errs.Add(at+".xml", notAnXMLPath)
	}
	if p.Cookie != "" && !httpguts.ValidHeaderFieldName(p.Cookie) {
		v.errs.Add(at+".cookie", "must be a cookie name, such as cart_id")
	}
	if p.Cookie == "*" || strings.Contains(strings.TrimSuffix(p.Cookie, "*"), "*") {
		v.errs.Add(at+".cookie", "allows the wildcard \"*\" only after a prefix, as in wordpress_logged_in_*")
	}
	if p.Path != "" && !hasWildcard(v.rule.Path, p.Path) {
		v.errs.Add(at+".path", "must be the name of one of the route's wildcards, such as id for /orders/{id}/pay")
	}
	return countSet(p.Header, p.JSON, p.XML, p.Query, p.Form, p.Cookie, p.Path)
}

const notAPointer = "must be a JSON pointer (RFC 6901), such as /event/id; wildcards are not supported"

const notAnXMLPath = "must be an XML path without prefixes, such as /Envelope/Body/pay/orderNo; of XPath, only /, //, *, [1], [child='text'], [@name='text'], and a final /@name are supported"

// isPointer reports whether s is a nonempty JSON pointer without * segments.
func isPointer(s string) bool {
	return s != "" && jsontext.Pointer(s).IsValid() && !strings.Contains(s+"/", "/*/")
}
