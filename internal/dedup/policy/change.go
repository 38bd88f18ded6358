package policy

import (
	"maps"
	"reflect"
	"slices"
	"strings"
)

// ChangesKeys returns the settings that would change a request's ID if the next rule replaced r, so
// that a retry would be executed again. It returns none if the next rule has a new version, which
// is meant to discard the keys.
func (r *Rule) ChangesKeys(next *Rule) (settings []string) {
	c := ruleChange{old: r, next: next}
	if c.hasNewVersion() {
		return nil
	}
	sources := slices.DeleteFunc(slices.Clone(r.KeyFrom), func(s KeySource) bool { return s.Pass })
	otherHeaders := !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders())
	otherScope := r.routeScope() != next.routeScope()
	byPath := r.ScopeByPath || next.ScopeByPath
	byRoute := r.ScopesByRoute() || next.ScopesByRoute()
	otherScopeByPath := otherScope && byPath
	for _, s := range []struct {
		name    string
		changed bool
	}{
		{"version", r.Version != next.Version},
		{"header_name", c.changesKeyHeaders()},
		{"tenant_header", r.TenantHeader != next.TenantHeader},
		{"identity_header", otherHeaders && r.IdentityHeader != next.IdentityHeader},
		{"identity.headers", otherHeaders && !slices.Equal(r.Identity.Headers, next.Identity.Headers)},
		{"identity.jwt", r.Identity.JWT.changesIdentity(next.Identity.JWT)},
		{"identity.from", !r.Identity.keepsFrom(next.Identity)},
		{"scope_by_path", otherScopeByPath || r.pathScopeShape() != next.pathScopeShape()},
		{"scope_by_route", otherScope && byRoute},
		{"key_from", !slices.EqualFunc(sources, next.KeyFrom[:min(len(sources), len(next.KeyFrom))], sameSource)},
		{
			"fingerprint",
			r.keyedByFingerprint() &&
				!reflect.DeepEqual([]any{r.Fingerprint, r.Query, r.Headers},
					[]any{next.Fingerprint, next.Query, next.Headers}),
		},
	} {
		if s.changed {
			settings = append(settings, s.name)
		}
	}
	return settings
}

// A ruleChange is a rule, and the rule that handles its requests after a reload or a restart.
type ruleChange struct{ old, next *Rule }

// hasNewVersion reports whether the next rule deliberately changes the version of the old rule's
// requests. If next is a different route and has no version, the operator probably forgot to copy
// the setting, so the change does not count as deliberate.
func (c ruleChange) hasNewVersion() bool {
	deliberate := c.next.Version != "" || c.isSameRoute()
	return c.old.Version != c.next.Version && deliberate
}

// CanPassKeysTo reports whether copying r's key settings to the next rule would preserve r's key
// IDs. Copying is not enough if the IDs depend on the route's name, path, or query and header
// conditions, and next changes those.
func (r *Rule) CanPassKeysTo(next *Rule) bool {
	heir := *r
	heir.Name, heir.Path, heir.Query, heir.Headers = next.Name, next.Path, next.Query, next.Headers
	return len(r.ChangesKeys(&heir)) == 0
}

// changesKeyHeaders reports whether the next rule's header_name may make a retry take its key from
// a different place, or have no key. Removing a header is safe only if none is added and requests
// without a key are rejected.
func (c ruleChange) changesKeyHeaders() bool {
	// lacks reports whether rule b accepts a key header that rule a does not.
	lacks := func(a, b *Rule) bool {
		return slices.ContainsFunc(b.HeaderName, func(name string) bool { return !hasName(a.HeaderName, name) })
	}
	removed, added := lacks(c.next, c.old), lacks(c.old, c.next)
	switch {
	case removed && added:
		return true
	case removed:
		return c.next.MissingHeader != MissingReject
	default:
		return added && len(c.old.KeyFrom) > 0
	}
}

// changesIdentity reports whether a client's identity may differ under next. The usual cause is
// that a different JWT claim identifies the client. With on_invalid: missing, the verification
// settings matter too: a client whose token is valid under only one of the two configurations is
// anonymous under the other.
func (j *JWT) changesIdentity(next JWT) bool {
	lenient := j.OnInvalid == InvalidMissing || next.OnInvalid == InvalidMissing
	next.OnInvalid = j.OnInvalid
	mayBecomeAnonymous := lenient && *j != next
	return j.Claim != next.Claim || mayBecomeAnonymous
}

// keepsFrom reports whether every client keeps its identity when next.From replaces id.From.
// Normally the lists must be equal. With on_missing: reject, next may also append selectors,
// because the clients that need those selectors were rejected until now and have no keys.
func (id Identity) keepsFrom(next Identity) bool {
	if n := len(id.From); n > 0 && n < len(next.From) && id.OnMissing == IdentityReject {
		return slices.Equal(id.From, next.From[:n])
	}
	return slices.Equal(id.From, next.From)
}

// pathScopeShape describes which path segments are part of the scope, such as "-*" for /hooks/{id}.
func (r *Rule) pathScopeShape() (shape string) {
	if !r.scopesByPath() {
		return ""
	}
	for _, segment := range strings.Split(strings.TrimSuffix(r.Path, "/{$}"), "/")[1:] {
		if segment == "" || segment[0] == '{' {
			shape += "*"
		} else {
			shape += "-"
		}
	}
	return shape
}

// isSameRoute reports whether the next rule is the old rule's successor: it has the same name, or
// it was renamed and has the same matching conditions.
func (c ruleChange) isSameRoute() bool {
	old, next := c.old, c.next
	if old.Name == next.Name {
		return true
	}
	sameEndpoint := old.Host == next.Host && old.Path == next.Path && slices.Equal(old.Methods, next.Methods)
	return sameEndpoint && maps.Equal(old.Query, next.Query) && maps.Equal(old.Headers, next.Headers)
}

// sameSource compares two key sources, ignoring the length of a fingerprint window.
func sameSource(a, b KeySource) bool {
	a.Fingerprint, b.Fingerprint = min(a.Fingerprint, 1), min(b.Fingerprint, 1)
	return reflect.DeepEqual(a, b)
}

// BreaksReplay checks whether the next rule would reject a retry of a request recorded under r. It
// returns the name of the setting responsible, or "" if there is none. Changes that give the retry
// a different ID are reported by ChangesKeys instead.
func (r *Rule) BreaksReplay(next *Rule) string {
	switch {
	case ruleChange{old: r, next: next}.hasNewVersion():
		// the new version uses different IDs, so the old record is never read
		return ""
	case len(next.ReplayScopeHeaders) > 0 &&
		!slices.EqualFunc(r.ReplayScopeHeaders, next.ReplayScopeHeaders, strings.EqualFold):
		return "replay_scope_headers"
	case !r.Fingerprint.Enabled || !next.Fingerprint.Enabled:
		// Without fingerprinting, the fingerprint is zero, which matches any other fingerprint.
		return ""
	case !maps.Equal(r.Query, next.Query):
		return "query"
	case !maps.Equal(r.Headers, next.Headers):
		return "headers"
	case !r.Fingerprint.equivalent(&next.Fingerprint):
		return "fingerprint"
	default:
		return ""
	}
}

// equivalent reports whether two enabled rules give every request the same fingerprint.
func (f *FingerprintRule) equivalent(other *FingerprintRule) bool {
	sameContent := f.Body == other.Body && sameElements(f.Parts, other.Parts) && sameElements(f.Ignore, other.Ignore)
	return sameContent && slices.EqualFunc(f.Headers, other.Headers, strings.EqualFold) &&
		slices.Equal(f.Cookies, other.Cookies)
}

func sameElements[T ~string](a, b []T) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
