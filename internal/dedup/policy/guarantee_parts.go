package policy

import (
	"slices"
	"strings"

	"idemproxy/internal/setting"
)

// window returns how long a key from a fingerprint lasts, such as "30s". The rule must have such
// keys.
func (r *Rule) window() string {
	i := slices.IndexFunc(r.KeyFrom, func(s KeySource) bool { return s.Fingerprint != 0 })
	return setting.FormatDuration(r.KeyFrom[i].Fingerprint)
}

func (r *Rule) lifetime() string {
	if r.onlyFingerprintKeys() {
		return r.window()
	}
	return setting.FormatDuration(r.TTL)
}

func (r *Rule) keyName() string {
	if r.onlyFingerprintKeys() {
		return "identical request"
	}
	return "key"
}

// keyParts names the values from which a key can come, other than a fingerprint.
func (r *Rule) keyParts() []string {
	parts := slices.Clone([]string(r.HeaderName))
	for _, source := range r.KeyFrom {
		parts = append(parts, shortLabel(source.Selector))
		for _, part := range source.All {
			parts = append(parts, shortLabel(part.Selector))
		}
	}
	return distinct(parts)
}

// identityParts names the values that identify the tenant and the client.
func (r *Rule) identityParts() []string {
	var from []string
	for _, s := range r.Identity.From {
		from = append(from, shortLabel(s))
	}
	if len(from) > 1 {
		from = []string{"identity (" + enumerate(from, "or") + ")"}
	}
	parts := slices.Concat([]string{r.TenantHeader}, r.IdentityHeaders(), from)
	if r.Identity.JWT.Claim != "" {
		parts = append(parts, r.tokenPart())
	}
	return distinct(parts)
}

// scopeParts names the values that, besides the key, make two requests different operations.
func (r *Rule) scopeParts() []string {
	if r.scopesByPath() {
		return append(r.identityParts(), "path")
	}
	return r.identityParts()
}

// unverifiedParts names the tenant and identity values that the proxy trusts without verification.
// A client that sends another client's values gets access to that client's keys. The result is
// empty if a verified token is required, because forged values then reach only the keys of the
// token's own subject.
func (r *Rule) unverifiedParts() []string {
	if r.Identity.JWT.Claim != "" && r.alwaysIdentifies() {
		return nil
	}
	return slices.DeleteFunc(r.identityParts(), func(name string) bool {
		return strings.EqualFold(name, "Host") || name == r.tokenPart()
	})
}

func (r *Rule) tokenPart() string { return "token claim " + r.Identity.JWT.Claim }

// comparedParts names the parts of a request that its fingerprint covers.
func (r *Rule) comparedParts() []string {
	var parts []string
	for _, p := range r.Fingerprint.Parts {
		parts = append(parts, string(p))
	}
	if len(parts) == len(DefaultRule().Fingerprint.Parts) {
		parts = []string{"path", "query", "body"}
	}
	for _, name := range r.Fingerprint.Headers {
		if !hasName(actionHeaders, name) {
			parts = append(parts, name)
		}
	}
	for _, name := range r.Fingerprint.Cookies {
		parts = append(parts, "cookie "+name)
	}
	return parts
}

// ignoredParts names the parts in which a request can differ from the first and still get its
// response.
func (r *Rule) ignoredParts() []string {
	ignores := func(p Part) bool { return !r.comparesFingerprints() || !slices.Contains(r.Fingerprint.Parts, p) }
	var parts clauses
	parts.add(ignores(PartMethod) && len(r.Methods) > 1, "method")
	parts.add(ignores(PartPath) && !r.ScopeByPath, "path")
	parts.add(ignores(PartQuery), "query")
	parts.add(ignores(PartBody), "body")
	parts.add(!ignores(PartBody) && len(r.Fingerprint.Ignore) > 0, "field in fingerprint.ignore")
	return parts
}

// credentialParts names the headers that a retry must repeat to get a replay or to be resent.
func (r *Rule) credentialParts() []string {
	return slices.DeleteFunc(slices.Clone(r.ReplayScopeHeaders), func(name string) bool {
		isVerified := r.Identity.JWT.Claim != "" && strings.EqualFold(name, "Authorization")
		return isVerified || hasName(r.identityParts(), name)
	})
}

// senderParts names the values that a retry must repeat if its key is not random.
func (r *Rule) senderParts() []string {
	var c clauses
	c.add(r.Host == "" && !r.TenantIsHost() && !r.DeclaresSharing(), "host")
	c.add(r.Identity.JWT.Claim != "" && r.Identity.JWT.Audience == "", "token audience")
	c.add(r.comparesLogins(), "login")
	return c
}

// comparesLogins reports whether a Sender can include headers or cookies.
func (r *Rule) comparesLogins() bool {
	return !r.alwaysIdentifies() && !r.onlyFingerprintKeys() && len(r.ReplayScopeHeaders) > 0
}
