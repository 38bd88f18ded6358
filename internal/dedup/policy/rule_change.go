package policy

import (
	"maps"
	"slices"
	"strings"
)

// BreaksReplay returns the setting because of which next would reject the retry of a request that was
// recorded under r, or "" if there is none. Forgets covers the changes that give the retry another ID.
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
