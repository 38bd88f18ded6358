package policy

import (
	"encoding/json/jsontext"
	"slices"
	"strings"

	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/store/driver"
)

// A Candidate is one of the store IDs under which an idempotency key may be stored.
type Candidate struct {
	ID     driver.ID
	Source string // human-readable description of where a request with this ID has the key
}

// CandidateIDs returns the store IDs that a key may have, given its value and the identity headers
// as the client sent them. It lets operators find a key. There is one candidate for the key header
// and one for each key_from source that selects a single value, because equal values from different
// sources are different keys.
//
// CandidateIDs returns at least one candidate or a rejection. It rejects rules that identify
// clients by JWT, and rules whose scope depends on the request's URL or body.
func (r *Rule) CandidateIDs(key string, header Header) ([]Candidate, *rejection.Rejection) {
	if r.Identity.JWT.Claim != "" {
		return nil, rejection.New(rejection.InvalidIdentity, "This route identifies clients by bearer token, so a key can be looked up only by its key_hash or reference.")
	}
	if r.scopesByPath() ||
		slices.ContainsFunc(r.Identity.From, func(s selector.Selector) bool { return !s.InHeader() }) {
		return nil, rejection.New(rejection.InvalidIdentity, "The scope of this route's keys depends on the request's URL or body, so a key can be looked up only by its key_hash or reference.")
	}

	scope, rejected := r.Scope(header, nil)
	if rejected == nil {
		scope, rejected = r.completeScope(scope, selector.Request{Header: header})
	}
	if rejected != nil {
		return nil, rejected
	}

	var candidates []Candidate
	parsed, rejected := parseKey(key, r.MaxKeyLength)
	if rejected == nil && len(r.HeaderName) > 0 {
		candidates = append(candidates, Candidate{r.storeID(scope.ID(parsed)), "the header " + r.HeaderName[0]})
	}
	for _, derived := range r.derivations(key) {
		candidates = append(candidates, Candidate{r.storeID(scope.derivedID(derived)), derived.Description})
	}

	switch {
	case len(candidates) > 0:
		return candidates, nil
	case rejected != nil:
		return nil, rejected
	}
	return nil, rejection.New(rejection.InvalidKey, "This route derives its keys from fingerprints or from several values, so a key can be looked up only by its key_hash or reference.")
}

// derivations returns every key that a key_from source could derive from a single value.
func (r *Rule) derivations(value string) (keys []selector.Match) {
	if value == "" {
		return nil
	}
	for _, source := range r.KeyFrom {
		if source.Pass || source.Fingerprint != 0 || len(source.All) > 0 || strings.HasSuffix(source.Cookie, "*") {
			continue
		}
		// describes the source even if it has no value
		key := source.Find(r.Path, selector.Request{})
		key.Value = value
		if key.Kind == selector.KindJSON { // see selector.JSONAt
			if v := jsontext.Value(value); v.Kind() == '0' && v.IsValid() {
				keys = append(keys, selector.Match{
					Kind: key.Kind, Name: key.Name, Value: value, Description: key.Description + " (a number)",
				})
			}
			key.Value = `"` + value
		}
		keys = append(keys, key)
	}
	return keys
}
