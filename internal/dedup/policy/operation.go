package policy

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/store/driver"
)

// An Operation is what a guarded request asks for: what it is called, and how to tell whether
// another request asks for the same.
type Operation struct {
	ID          driver.ID // "" if the request passes unguarded
	Unguarded   string    // why it does, for operators
	Fingerprint Fingerprint
	ReplayScope ReplayScope
	// TTL is how long a record lives after its completion.
	TTL time.Duration
	// Hold is how long an unknown outcome or an undelivered record is kept. It
	// exceeds TTL only for a key derived from a fingerprint.
	Hold time.Duration

	QuotaID     driver.ID // the entry that counts the scope's keys; empty without a quota
	KeyLocation string    // describes where a derived key was found; empty for a client-supplied key
	Target      string    // path and query
}

// minFingerprintHold is the minimum Hold of a key derived from a fingerprint.
const minFingerprintHold = 10 * time.Minute

// Operation returns what a request asks for. Without a key it takes the one that the rule's
// key_from finds. It returns a *Rejection when that finds none (missing_key), or one that is
// too long, or several in one place (invalid_key). Where only pass is left, or only the fingerprint
// and nothing tells the request's client from others, the request passes unguarded.
func (r *Rule) Operation(scope Scope, key Key, req Request) (Operation, *Rejection) {
	op := Operation{Fingerprint: r.FingerprintOf(req), TTL: r.TTL, Hold: r.TTL, Target: req.Target}
	if key != "" {
		op.ID = scope.ID(key)
	} else {
		derived, rejection := r.derive(req, op.Fingerprint)
		switch {
		case rejection != nil:
			return Operation{}, rejection
		case derived.kind == "":
			return Operation{Unguarded: "it has no key in any place of key_from (pass)"}, nil
		case derived.kind == "fingerprint" && !r.knowsClient(scope, req.Header):
			return Operation{Unguarded: "nothing tells its client from others: it has no " + strings.Join(r.clientParts(), ", and no ")}, nil
		}
		op.ID, op.KeyLocation = scope.DerivedID(derived), derived.place
		if derived.TTL != 0 {
			op.TTL, op.Hold = derived.TTL, max(derived.TTL, minFingerprintHold)
		}
	}
	op.ReplayScope = r.ReplayScope(op.ID, req.Header, scope.Subject)
	if r.MaxLiveKeysPerScope > 0 {
		op.QuotaID = scope.quotaID()
	}
	if r.Mode == ModeObserve {
		op.ID = observed(op.ID)
		if op.QuotaID != "" {
			op.QuotaID = quotaPrefix + observed(op.QuotaID)
		}
	}
	return op, nil
}

// FingerprintOf returns the fingerprint of a request. What the rule names by query and headers is part of
// it, since nothing else may tell its operations from those of other rules with the same path.
func (r *Rule) FingerprintOf(req Request) Fingerprint {
	f := r.Fingerprint.Of(req)
	if len(r.Query)+len(r.Headers) == 0 || f == (Fingerprint{}) {
		return f
	}
	b := f[:]
	for _, named := range []map[string]string{r.Query, r.Headers} {
		b = binary.AppendUvarint(b, uint64(len(named)))
		for _, name := range slices.Sorted(maps.Keys(named)) {
			b = appendPart(appendPart(b, name), named[name])
		}
	}
	return sha256.Sum256(b)
}

// ID is where the rule keeps a key that a client sent.
func (r *Rule) ID(scope Scope, key Key) driver.ID {
	if r.Mode == ModeObserve {
		return observed(scope.ID(key))
	}
	return scope.ID(key)
}

// LookupID returns the ID of a key that a person names as its client does: by what that sends, with the headers
// that say who it is.
func (r *Rule) LookupID(key string, header Header) (driver.ID, *Rejection) {
	if r.MissingHeader == MissingDerive {
		return "", Reject(ReasonInvalidKey, "The route derives its keys from requests: name this one by its key_hash.")
	}
	if r.Identity.JWT.Claim != "" {
		return "", Reject(ReasonInvalidIdentity, "Tokens name the clients of the route: name the key by its key_hash.")
	}
	parsed, rejected := parseKey(key, r.MaxKeyLength)
	if rejected != nil {
		return "", rejected
	}
	scope, rejected := r.Scope(header, nil)
	if rejected != nil {
		return "", rejected
	}
	return r.ID(scope, parsed), nil
}

// ChangesKeys returns a setting because of which next gives a request another ID than the rule does, so that a
// retry would be executed again; "" if there is none. Whoever changes the version of a rule wants just that.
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
	places := slices.DeleteFunc(slices.Clone(r.KeyFrom), func(s KeySource) bool { return s.Pass })
	place := func(a, b KeySource) bool { // the same, whatever the time that a fingerprint counts
		a.Fingerprint, b.Fingerprint = min(a.Fingerprint, 1), min(b.Fingerprint, 1)
		return reflect.DeepEqual(a, b)
	}
	lacks := func(a, b *Rule) bool { // a key header
		return slices.ContainsFunc(b.HeaderName, func(name string) bool { return !hasName(a.HeaderName, name) })
	}
	less, more := lacks(next, r), lacks(r, next)
	switch {
	case r.Version != next.Version && r.Name == next.Name:
		return ""
	case r.Version != next.Version:
		return "version"
	case less && (more || next.MissingHeader != MissingReject), more && derives: // else what has no key any more is refused
		return "header_name"
	case r.TenantHeader != next.TenantHeader:
		return "tenant_header"
	case !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders()) && r.IdentityHeader != next.IdentityHeader:
		return "identity_header"
	case !slices.Equal(r.IdentityHeaders(), next.IdentityHeaders()):
		return "identity.headers"
	case token.Claim != other.Claim, lenient && token != other: // one that was valid may name nobody now, or the other way round
		return "identity.jwt"
	case route(r) != route(next):
		return "scope_by_route"
	case derives && !slices.EqualFunc(places, next.KeyFrom[:min(len(places), len(next.KeyFrom))], place):
		return "key_from"
	case byFingerprint && !reflect.DeepEqual([]any{r.Fingerprint, r.Query, r.Headers}, []any{next.Fingerprint, next.Query, next.Headers}):
		return "fingerprint"
	default:
		return ""
	}
}

// observed is the ID under which a rule in mode observe keeps what it would else keep under id: it never
// meets the entries of the same rule in mode enforce.
func observed(id driver.ID) driver.ID {
	sum := sha256.Sum256(appendPart(appendPart(nil, "idemproxy observed 1"), string(id)))
	return driver.ID(base64.RawURLEncoding.EncodeToString(sum[:]))
}
