package policy

import (
	"fmt"
	"maps"
	"net/textproto"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"idemproxy/internal/config/setting"
)

// Validate returns everything that is wrong with the rule; paths stand relative to it.
func (r *Rule) Validate() setting.Errors {
	var c setting.Errors
	r.checkMatch(&c)
	r.checkTimes(&c)
	r.checkHeaders(&c)
	r.checkPolicies(&c)
	r.checkFingerprint(&c)
	r.checkKeyFrom(&c)
	r.checkToken(&c)
	r.checkErrors(&c)
	r.checkCORS(&c)
	return c
}

// checkMatch checks which requests the rule applies to.
func (r *Rule) checkMatch(c *setting.Errors) {
	c.Require(r.Name != "", "name", "a route needs a name: it labels metrics and logs")
	c.Require(len(r.Methods) > 0, "methods", "name at least one method, such as [POST]")
	for i, m := range r.Methods {
		at := fmt.Sprintf("methods[%d]", i)
		if slices.Contains([]string{"*", "ANY", "ALL"}, strings.ToUpper(m)) {
			c.Add(at, "is no method: leave methods out, which means POST, PUT, PATCH and DELETE")
			continue
		}
		c.Require(!slices.Contains([]string{"GET", "HEAD", "OPTIONS", "TRACE", "CONNECT"}, strings.ToUpper(m)), at,
			"%s changes nothing on the server (RFC 9110, 9.2.1) or is no request to it; guard methods that do, such as POST", strings.ToUpper(m))
		c.Require(httpguts.ValidHeaderFieldName(m) && strings.ToUpper(m) == m, at, "not a method: use a name in capitals, such as POST")
		c.Require(slices.Index(r.Methods, m) == i, at, "%s is listed twice", m)
	}
	r.checkPath(c)
	r.checkHost(c)
	oneOf(c, "mode", r.Mode, ModeEnforce, ModeObserve, ModeOff)
	_, unnamed := r.Query[""]
	c.Require(!unnamed, "query", "a parameter needs a name, such as route: checkout/confirm")
	for _, name := range slices.Sorted(maps.Keys(r.Query)) {
		c.Require(!strings.Contains(r.Query[name], "*"), "query."+name, noWildcard)
		plain, err := url.PathUnescape(r.Query[name])
		c.Require(err != nil || plain == r.Query[name], "query."+name, "is compared with what the request means: write %s", plain)
	}
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		checkHeader(c, "headers."+name, name)
		c.Require(name != "", "headers", "a header needs a name, such as SOAPAction")
		conditional := strings.HasPrefix(strings.ToLower(name), "if-") // If-None-Match: *
		c.Require(conditional || !strings.Contains(r.Headers[name], "*"), "headers."+name, noWildcard)
	}
}

func (r *Rule) checkTimes(c *setting.Errors) {
	c.Require(r.TTL >= time.Millisecond, "ttl", "must be at least 1ms, such as 24h")
	c.Require(r.Lease >= 3*time.Millisecond, "lease", "must be more than 0, such as 30s; it is renewed at a third of it")
	c.Require(r.Lease < r.TTL, "lease", "must be shorter than ttl (%v): a lease marks a running request, the ttl how long its response is kept", r.TTL)
	c.Require(r.ResponseTimeout >= 0, "response_timeout", "must not be negative; omit it to use upstream.response_timeout")
	c.Require(r.MaxKeyLength > 0, "max_key_length", "must be at least 1")
	c.Require(r.MaxScopeLength > 0, "max_scope_length", "must be at least 1")
	c.Require(r.WaitTimeout > 0, "wait_timeout", "must be more than 0, such as 10s")
	c.Require(r.ReplayAuth.Timeout > 0, "replay_auth.timeout", "must be more than 0, such as 5s")
	c.Require(r.MaxLiveKeysPerScope >= 0, "max_live_keys_per_scope", "must not be negative; 0 means no bound")
	c.Require(r.MaxRequestBody >= 0, "max_request_body", "must not be negative")
	c.Require(r.MaxResponseBody >= 0, "max_response_body", "must not be negative")
}

// checkHeaders checks every header name, and that no header serves two purposes.
func (r *Rule) checkHeaders(c *setting.Errors) {
	c.Require(len(r.HeaderName) > 0 || r.MissingHeader == MissingDerive, "header_name", "name the header that carries the key, such as Idempotency-Key; only with missing_header: derive there may be none")
	checkNames(c, "header_name", r.HeaderName)
	checkHeader(c, "tenant_header", r.TenantHeader)
	checkHeader(c, "identity_header", r.IdentityHeader)
	checkHeader(c, "replay_header", r.ReplayHeader)
	c.Require(r.TenantHeader != "" || r.RequireTenant == nil, "require_tenant", "has no effect without tenant_header")
	c.Require(r.IdentityHeader == "" || len(r.Identity.Headers) == 0, "identity_header", "is short for identity.headers: set one of the two")
	checkNames(c, "identity.headers", r.Identity.Headers)
	oneOf(c, "identity.on_missing", r.Identity.OnMissing, IdentityReject, IdentityAnonymous)
	checkNames(c, "fingerprint.headers", r.Fingerprint.Headers)
	checkNames(c, "replay_scope_headers", r.ReplayScopeHeaders)
	checkNames(c, "drop_response_headers", r.DropResponseHeaders)

	for i, h := range r.IdentityHeaders() {
		at := "identity_header"
		if r.IdentityHeader == "" {
			at = fmt.Sprintf("identity.headers[%d]", i)
		}
		c.Require(!hasName(r.HeaderName, h), at, "is the key header too: a client is not its key")
		c.Require(!strings.EqualFold(h, r.TenantHeader), at, "is the tenant header too")
	}
	c.Require(!hasName(r.HeaderName, r.TenantHeader), "tenant_header", "is the key header too")
}

func (r *Rule) checkPolicies(c *setting.Errors) {
	oneOf(c, "missing_header", r.MissingHeader, MissingReject, MissingPassThrough, MissingDerive)
	oneOf(c, "in_flight", r.InFlight, InFlightReject, InFlightWait)
	oneOf(c, "on_unknown_outcome", r.OnUnknownOutcome, UnknownHold, UnknownRelease)
	oneOf(c, "on_store_failure", r.OnStoreFailure, StoreReject, StorePassThrough)
	c.Require(r.MismatchStatus == 422 || r.MismatchStatus == 409, "mismatch_status", "must be 422 or 409")
	checkStatuses(c, "release_statuses", r.ReleaseStatuses)
	checkStatuses(c, "unknown_statuses", r.UnknownStatuses)
	for i, p := range r.ReleaseRedirects {
		u, err := url.Parse(p)
		c.Require(err == nil && u.Path == p && path.Clean(p) == "/"+strings.Trim(p, "/") && !strings.ContainsAny(p, "*{"), fmt.Sprintf("release_redirects[%d]", i), "must be a path alone, such as /login")
	}
	c.Require(r.DocsURL == "" || isURL(r.DocsURL), "docs_url", "must be an absolute URL, such as https://example.com/docs/idempotency")
	c.Require(r.ReplayAuth.URL == "" || isHTTP(r.ReplayAuth.URL), "replay_auth.url", "must be an http:// or https:// URL without a user, such as http://auth:9000/check")
}

func (r *Rule) checkFingerprint(c *setting.Errors) {
	f := r.Fingerprint
	oneOf(c, "fingerprint.body", f.Body, BodyAuto, BodyExact, BodyJSON)
	for i, p := range f.Parts {
		oneOf(c, fmt.Sprintf("fingerprint.parts[%d]", i), p, PartMethod, PartPath, PartQuery, PartBody)
		c.Require(slices.Index(f.Parts, p) == i, fmt.Sprintf("fingerprint.parts[%d]", i), "is listed twice")
	}
	for i, name := range f.Cookies {
		c.Require(httpguts.ValidHeaderFieldName(name) && !strings.Contains(name, "*"), fmt.Sprintf("fingerprint.cookies[%d]", i), "not the name of a cookie, such as PHPSESSID")
		c.Require(slices.Index(f.Cookies, name) == i, fmt.Sprintf("fingerprint.cookies[%d]", i), "is listed twice")
	}
	for i, ignored := range f.Ignore {
		at := fmt.Sprintf("fingerprint.ignore[%d]", i)
		if isField(ignored) && !strings.HasPrefix(ignored, "$.") { // as JSONPath begins
			c.Require(strings.Trim(ignored, "*") != "" && strings.LastIndex(ignored, "*") <= 0, at, "must be the name of a form field; a * may stand at its beginning, as in *.x")
			c.Require(f.Body != BodyExact, at, "is a form field, and has no effect while fingerprint.body is exact")
		} else {
			c.Require(isPointer(ignored), at, notAPointer)
			c.Require(f.Body == BodyJSON || !isPointer(ignored), at, "is a JSON pointer, and has no effect unless fingerprint.body is json")
		}
	}
	c.Require(f.Enabled || len(f.Ignore)+len(f.Headers)+len(f.Cookies) == 0, "fingerprint.enabled", "is false, so that headers, cookies and ignore have no effect; leave them out")
	c.Require(!f.Enabled || len(f.Parts)+len(f.Headers)+len(f.Cookies) > 0, "fingerprint.parts", "a fingerprint of nothing tells no two requests apart; to compare nothing, set enabled: false")
}

func checkStatuses(c *setting.Errors, path string, sets []StatusSet) {
	for i, s := range sets {
		c.Require(s.valid(), fmt.Sprintf("%s[%d]", path, i), `must be a status code from 200 to 599, such as 429, or a class, such as "5xx"`)
	}
}

const (
	notAHeader = "not a header name: use letters, digits and hyphens, such as X-Account"
	noWildcard = "is compared as it is, without wildcards: write the whole value, and a route for each"
)

// variable is a header as other programs name it: $http_x_account, HTTP_X_ACCOUNT, req.headers.x.
var variable = regexp.MustCompile(`(?i)^(?:\$?http_|(?:.*\W)?headers?\.)([\w-]+)\}?$`)

// checkHeader checks the name of a header; an empty one names none.
func checkHeader(c *setting.Errors, at, name string) {
	other := variable.FindStringSubmatch(name)
	switch {
	case strings.EqualFold(name, "Host"):
		c.Add(at, "Host is no header field here; use the route's host to tell hosts apart")
	case other != nil:
		c.Add(at, "must be the name of a header alone: write %s", textproto.CanonicalMIMEHeaderKey(strings.ReplaceAll(other[1], "_", "-")))
	default:
		c.Require(name == "" || httpguts.ValidHeaderFieldName(name) && !strings.ContainsAny(name, "$*"), at, notAHeader)
	}
}

// checkNames checks a list of header names.
func checkNames(c *setting.Errors, path string, names []string) {
	for i, n := range names {
		at := path
		if len(names) > 1 || path != "header_name" {
			at = fmt.Sprintf("%s[%d]", path, i)
		}
		checkHeader(c, at, n)
		c.Require(n != "", at, notAHeader)
		c.Require(slices.IndexFunc(names, func(m string) bool { return strings.EqualFold(m, n) }) == i, at, "is listed twice")
	}
}

// oneOf checks that a word is one of those known.
func oneOf[T ~string](c *setting.Errors, path string, got T, known ...T) {
	words := make([]string, len(known))
	for i, k := range known {
		words[i] = string(k)
	}
	c.Require(slices.Contains(known, got), path, "must be %s", strings.Join(words, " or "))
}

// hasName reports whether a header is among names; header names have no case.
func hasName(names []string, header string) bool {
	return header != "" && slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, header) })
}
