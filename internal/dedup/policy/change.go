package policy

import (
	"maps"
	"reflect"
	"slices"
	"strings"
)

// ChangesKeys returns the name of a setting that makes next assign a different ID to a request than
// r does, so that a retry would be executed again. It returns "" if there is none, or if the
// route's version changed, which discards its keys on purpose.
func (r *Rule) ChangesKeys(next *Rule) string {
	route := func(r *Rule) string {
		if r.ScopeByRoute {
			return r.Name
		}
		return ""
	}
	token, other := r.Identity.JWT, next.Identity.JWT
	lenient := token.OnInvalid == InvalidMissing || other.OnInvalid == InvalidMissing
	token.OnInvalid = other.OnInvalid
	derives := r.MissingHeader == MissingDerive
	byFingerprint := derives && slices.ContainsFunc(r.KeyFrom, func(s KeySource) bool { return s.Fingerprint != 0 })
	sources := slices.DeleteFunc(slices.Clone(r.KeyFrom), func(s KeySource) bool { return s.Pass })
	sameSource := func(a, b KeySource) bool { // ignores the length of a fingerprint window
		a.Fingerprint, b.Fingerprint = min(a.Fingerprint, 1), min(b.Fingerprint, 1)
		return reflect.DeepEqual(a, b)
	}
	lacks := func(a, b *Rule) bool { // b has a key header that a lacks
		return slices.ContainsFunc(b.HeaderName, func(name string) bool { return !hasName(a.HeaderName, name) })
	}
	removed, added := lacks(next, r), lacks(r, next)
	switch {
	case r.Version != next.Version && r.Name == next.Name:
		return ""
	case r.Version != next.Version:
		return "version"
	case removed && (added || next.MissingHeader != MissingReject), added && derives: // otherwise a retry that uses a removed header is rejected, which is safe
		return "header_name"
	case r.TenantHeader != next.TenantHeader:
		return "tenant_header"
	case !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders()) && r.IdentityHeader != next.IdentityHeader:
		return "identity_header"
	case !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders()):
		return "identity.headers"
	case token.Claim != other.Claim, lenient && token != other: // a valid token may become anonymous, or vice versa
		return "identity.jwt"
	case route(r) != route(next):
		return "scope_by_route"
	case derives && !slices.EqualFunc(sources, next.KeyFrom[:min(len(sources), len(next.KeyFrom))], sameSource):
		return "key_from"
	case byFingerprint && !reflect.DeepEqual([]any{r.Fingerprint, r.Query, r.Headers}, []any{next.Fingerprint, next.Query, next.Headers}):
		return "fingerprint"
	default:
		return ""
	}
}

// BreaksReplay returns the name of a setting that makes next reject the retry of a request recorded
// under r, or "" if there is none. ChangesKeys covers the changes that give the retry a different
// ID.
func (r *Rule) BreaksReplay(next *Rule) string {
	switch {
	case r.Version != next.Version: // next never sees the record
		return ""
	case len(next.ReplayScopeHeaders) > 0 && !slices.EqualFunc(r.ReplayScopeHeaders, next.ReplayScopeHeaders, strings.EqualFold):
		return "replay_scope_headers"
	case !r.Fingerprint.Enabled || !next.Fingerprint.Enabled: // a zero fingerprint matches any other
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
	return f.Body == other.Body && sameElements(f.Parts, other.Parts) && sameElements(f.Ignore, other.Ignore) &&
		slices.EqualFunc(f.Headers, other.Headers, strings.EqualFold) && slices.Equal(f.Cookies, other.Cookies)
}

func sameElements[T ~string](a, b []T) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
