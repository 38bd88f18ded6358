package policy

import (
	"fmt"
	"slices"
	"time"

	"idemproxy/internal/config/setting"
)

// Warnings returns what is allowed and yet probably not meant; paths stand relative to the
// rule.
func (r *Rule) Warnings() setting.Errors {
	var c setting.Errors
	if r.Mode != ModeEnforce {
		return nil
	}
	c.Require(r.IdentifiesClients() || len(r.ReplayScopeHeaders) > 0, "replay_scope_headers",
		"is empty, and nothing says who the client is: whoever sends the same key and request gets the response; set identity_header, or name the header with the client's credentials here")
	byFingerprint := slices.ContainsFunc(r.KeyFrom, func(s KeySource) bool { return s.Fingerprint != 0 })
	c.Require(!byFingerprint || !hasName(r.Fingerprint.Headers, "Cookie"), "fingerprint.headers",
		"has Cookie, which is all cookies: when one of them changes between two clicks, both are executed; name the session's in fingerprint.cookies")
	for i, m := range r.Methods {
		c.Require(slices.Contains(knownMethods, m), fmt.Sprintf("methods[%d]", i), "%s is no common method: is it a typing error?", m)
	}
	c.Require(r.TTL >= time.Hour, "ttl", "is %v: a client that retries after that executes the operation again; set it well above the longest time that clients go on, such as 24h", r.TTL)
	return c
}

// knownMethods are those of HTTP, WebDAV and CalDAV that change something.
var knownMethods = []string{
	"POST", "PUT", "PATCH", "DELETE", "COPY", "MOVE", "MKCOL", "MKCALENDAR", "PROPPATCH", "LOCK", "UNLOCK", "ACL",
}

// IdentifiesClients reports whether the rule tells clients apart.
func (r *Rule) IdentifiesClients() bool {
	return len(r.IdentityHeaders()) > 0 || r.Identity.JWT.Claim != "" || r.TenantHeader != ""
}

// IneffectiveSettings returns the settings that differ from their default and change nothing,
// for another one isn't as they need it; paths stand relative to the rule.
func (r *Rule) IneffectiveSettings() setting.Errors {
	var c setting.Errors
	byDefault := DefaultRule()
	c.Require(r.WaitTimeout == byDefault.WaitTimeout || r.InFlight == InFlightWait, "wait_timeout", "has no effect unless in_flight is wait")
	c.Require(r.ReplayAuth.Timeout == byDefault.ReplayAuth.Timeout || r.ReplayAuth.URL != "", "replay_auth.timeout", "has no effect without replay_auth.url")
	c.Require(r.Identity.OnMissing == byDefault.Identity.OnMissing || len(r.IdentityHeaders()) > 0 || r.Identity.JWT.Claim != "", "identity.on_missing", "has no effect without an identity: set identity.headers or identity.jwt")
	c.Require(r.Identity.JWT.OnInvalid == byDefault.Identity.JWT.OnInvalid || r.Identity.JWT.Claim != "", "identity.jwt.on_invalid", "has no effect without identity.jwt.claim")
	c.Require(r.MaxScopeLength == byDefault.MaxScopeLength || r.IdentifiesClients(), "max_scope_length", "has no effect without an identity or a tenant")

	c.Require(!r.CORS.Credentials || len(r.CORS.Origins) > 0, "cors.credentials", "has no effect without cors.origins")

	f := r.Fingerprint
	compares := f.Enabled && slices.Contains(f.Parts, PartBody)
	c.Require(f.Body == byDefault.Fingerprint.Body || compares, "fingerprint.body", "has no effect: the fingerprint doesn't cover the body")
	c.Require(f.Enabled || slices.Equal(f.Parts, byDefault.Fingerprint.Parts), "fingerprint.parts", "has no effect while fingerprint.enabled is false")
	c.Require(f.Enabled || r.MismatchStatus == byDefault.MismatchStatus, "mismatch_status", "has no effect while fingerprint.enabled is false: no request is taken for another one")
	return c
}
