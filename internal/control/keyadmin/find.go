package keyadmin

import (
	"cmp"
	"context"
	"slices"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

// Candidates returns the distinct store IDs that a client's key may have under a route's rules, of which
// there are two during a migration. If a rule cannot be searched, Candidates also returns the reason.
func Candidates(rules []*policy.Rule, key string, header policy.Header) (all []policy.Candidate, skipped *rejection.Rejection) {
	for i, rule := range rules {
		found, rejected := rule.CandidateIDs(key, header)
		skipped = cmp.Or(skipped, rejected)
		for _, c := range found {
			if i > 0 {
				c.Source += " under the other file"
			}
			if !slices.ContainsFunc(all, func(seen policy.Candidate) bool { return seen.ID == c.ID }) {
				all = append(all, c)
			}
		}
	}
	return all, skipped
}

// A Match is a candidate that has an entry.
type Match struct {
	KeyDetails
	Source      string    `json:"key_source"`
	CandidateID driver.ID `json:"-"` // differs from ID if the candidate holds a recorded redirect
}

// Find reads each candidate with show and returns those that have an entry.
func Find(ctx context.Context, show func(context.Context, driver.ID) (KeyDetails, error), candidates []policy.Candidate) ([]Match, error) {
	matches := []Match{}
	for _, c := range candidates {
		key, err := show(ctx, c.ID)
		if err != nil {
			return nil, err
		}
		if key.State != dedup.KeyFree {
			matches = append(matches, Match{key, c.Source, c.ID})
		}
	}
	return matches, nil
}
