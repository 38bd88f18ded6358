package keyadmin

import (
	"context"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A Match is a candidate that has an entry.
type Match struct {
	KeyDetails
	Source      string    `json:"key_source"`
	CandidateID driver.ID `json:"-"` // differs from ID if the candidate holds a recorded redirect
}

// Find reads each candidate with show and returns those that have an entry.
func Find(
	ctx context.Context, show func(context.Context, driver.ID) (KeyDetails, error), candidates []policy.Candidate,
) ([]Match, error) {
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
