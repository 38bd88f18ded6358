package policy

import (
	"maps"
	"reflect"
	"slices"
	"strings"
)

// ChangesKeys checks whether replacing r with the next rule would change a request's ID, causing a
// retry to be executed again. It returns the name of the setting responsible, or "" if there is
// none. It also returns "" if the route's version changed, because a version change is meant to
// discard the keys. It returns "version" if requests move to another route with a different version.
func (r *Rule) ChangesKeys(next *Rule) string {
	sources := slices.DeleteFunc(slices.Clone(r.KeyFrom), func(s KeySource) bool { return s.Pass })
	eitherByPath := r.ScopeByPath || next.ScopeByPath
	switch identity := r.changesIdentity(next); {
	case r.Version != next.Version && r.isSameRoute(next):
		return ""
	case r.Version != next.Version:
		return "version"
	case r.changesKeyHeaders(next):
		return "header_name"
	case identity != "":
		return identity
	case r.pathScopeShape() != next.pathScopeShape(), r.routeScope() != next.routeScope() && eitherByPath:
		return "scope_by_path"
	case r.routeScope() != next.routeScope():
		return "scope_by_route"
	case !slices.EqualFunc(sources, next.KeyFrom[:min(len(sources), len(next.KeyFrom))], sameSource):
		return "key_from"
	case r.keyedByFingerprint() && !reflect.DeepEqual([]any{r.Fingerprint, r.Query, r.Headers}, []any{next.Fingerprint, next.Query, next.Headers}):
		return "fingerprint"
	default:
		return ""
	}
}

// changesKeyHeaders reports whether the next rule's header_name may make a retry take its key from a
// different place, or have no key. Removing a header is safe only if none is added and requests
// without a key are rejected.
func (r *Rule) changesKeyHeaders(next *Rule) bool {
	// lacks reports whether rule b accepts a key header that rule a does not.
	lacks := func(a, b *Rule) bool {
		return slices.ContainsFunc(b.HeaderName, func(name string) bool { return !hasName(a.HeaderName, name) })
	}
	removed, added := lacks(next, r), lacks(r, next)
	switch {
	case removed && added:
		return true
	case removed:
		return next.MissingHeader != MissingReject
	default:
		return added && len(r.KeyFrom) > 0
	}
}

// changesIdentity is like ChangesKeys, but checks only the settings that identify the tenant and the client.
func (r *Rule) changesIdentity(next *Rule) string {
	token, other := r.Identity.JWT, next.Identity.JWT
	lenient := token.OnInvalid == InvalidMissing || other.OnInvalid == InvalidMissing
	token.OnInvalid = other.OnInvalid
	switch {
	case r.TenantHeader != next.TenantHeader:
		return "tenant_header"
	case !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders()) && r.IdentityHeader != next.IdentityHeader:
		return "identity_header"
	case !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders()):
		return "identity.headers"
	case token.Claim != other.Claim, lenient && token != other:
		// Either a different JWT claim identifies the client, or invalid tokens count as missing
		// and a change in verification may turn an identified client into an anonymous one, or vice
		// versa.
		return "identity.jwt"
	case !r.Identity.keepsFrom(next.Identity):
		return "identity.from"
	default:
		return ""
	}
}

// keepsFrom reports whether next.From gives every client the identity that it has under id. Appending a
// selector is safe only if the clients that it identifies were rejected until now.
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

// isSameRoute reports whether next is r's successor: it has the same name, or it was renamed and
// has the same matching conditions.
func (r *Rule) isSameRoute(next *Rule) bool {
	if r.Name == next.Name {
		return true
	}
	sameEndpoint := r.Host == next.Host && r.Path == next.Path && slices.Equal(r.Methods, next.Methods)
	return sameEndpoint && maps.Equal(r.Query, next.Query) && maps.Equal(r.Headers, next.Headers)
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
	case r.Version != next.Version: // the new version uses different IDs, so the old record is never read
		return ""
	case len(next.ReplayScopeHeaders) > 0 && !slices.EqualFunc(r.ReplayScopeHeaders, next.ReplayScopeHeaders, strings.EqualFold):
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
	return sameContent && slices.EqualFunc(f.Headers, other.Headers, strings.EqualFold) && slices.Equal(f.Cookies, other.Cookies)
}

func sameElements[T ~string](a, b []T) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
