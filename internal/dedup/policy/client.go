package policy

import (
	"slices"

	"idemproxy/internal/dedup/selector"
)

// IdentifiesClients reports whether the rule scopes keys by client identity or tenant. A host is
// neither.
func (r *Rule) IdentifiesClients() bool {
	hasTenant := r.TenantHeader != "" && !r.TenantIsHost()
	return r.hasIdentity() || hasTenant
}

// hasIdentity reports whether the rule has a source of client identity.
func (r *Rule) hasIdentity() bool {
	return len(r.IdentityHeaders())+len(r.Identity.From) > 0 || r.Identity.JWT.Claim != ""
}

// alwaysIdentifies reports whether every guarded request has a client identity. A tenant does not
// count as an identity, because a tenant may have many clients.
func (r *Rule) alwaysIdentifies() bool {
	// A request gets a fingerprint key only if its client is known; see knowsClient. If the
	// fingerprint covers no header or cookie that distinguishes clients, the request needs an
	// identity to be guarded at all.
	neededForKey := r.onlyFingerprintKeys() && len(r.clientHeaders())+len(r.Fingerprint.Cookies) == 0
	required := r.Identity.OnMissing == IdentityReject || neededForKey
	return r.hasIdentity() && required
}

// knowsClient reports whether a request has anything that distinguishes its client from others: an
// identity, or a header or cookie that the fingerprint covers.
//
// A rule that configures none of these treats all requests as coming from one client. Validation
// requires record_response: status for such a rule, so that no client receives another's response
// body.
func (d derivation) knowsClient() bool {
	r := d.rule
	if r.isAnonymous() {
		return r.RecordResponse == RecordStatus
	}
	given := func(values []string) bool {
		return slices.ContainsFunc(values, func(v string) bool { return v != "" })
	}
	return d.scope.hasPrincipal() ||
		slices.ContainsFunc(r.clientHeaders(), func(name string) bool { return given(d.req.Header.Values(name)) }) ||
		slices.ContainsFunc(r.Fingerprint.Cookies, func(name string) bool {
			return given(selector.Cookies(d.req.Header, name))
		})
}

// isAnonymous reports whether the rule has no way to tell apart identical requests from different
// clients.
func (r *Rule) isAnonymous() bool {
	return !r.hasIdentity() && len(r.clientHeaders())+len(r.Fingerprint.Cookies) == 0
}

// actionHeaders are set by frameworks to select an action, so they are the same for every client.
var actionHeaders = []string{
	"Next-Action", "HX-Trigger", "HX-Trigger-Name", "Precognition", "Precognition-Validate-Only",
}

// clientHeaders returns the headers in fingerprint.headers that are assumed to distinguish clients.
// It returns nil if the rule has identity.from, which says explicitly how to distinguish them.
func (r *Rule) clientHeaders() []string {
	if len(r.Identity.From) > 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Fingerprint.Headers), func(name string) bool {
		return hasName(actionHeaders, name)
	})
}

// clientParts describes the values that knowsClient checks, for use in messages.
func (r *Rule) clientParts() (parts []string) {
	if r.Identity.JWT.Claim != "" {
		parts = append(parts, "bearer token")
	}
	for _, name := range slices.Concat(r.IdentityHeaders(), r.clientHeaders()) {
		parts = append(parts, "header "+name)
	}
	for _, s := range r.Identity.From {
		parts = append(parts, s.Label())
	}
	for _, name := range r.Fingerprint.Cookies {
		parts = append(parts, "cookie "+name)
	}
	return parts
}
