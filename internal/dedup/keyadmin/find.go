package keyadmin

import (
	"context"
	"errors"
	"slices"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// ErrKeyAmbiguous reports that a value is in use as a key from more than one source.
var ErrKeyAmbiguous = errors.New("this value matches several keys")

// Find looks up each candidate with show and returns those that have an entry. If none has, it
// returns the first candidate, whose state is free. If several have, it returns all of them and
// ErrKeyAmbiguous. There must be at least one candidate.
func Find(ctx context.Context, show func(context.Context, driver.ID, bool) (KeyDetails, error), candidates []policy.Candidate) ([]KeyDetails, error) {
	var found []KeyDetails
	for _, c := range candidates {
		k, err := show(ctx, c.ID, false)
		if err != nil {
			return nil, err
		}
		if k.State != dedup.KeyFree {
			k.Source = c.Source
			found = append(found, k)
		}
	}
	switch len(found) {
	case 0:
		return []KeyDetails{{ID: candidates[0].ID, State: dedup.KeyFree}}, nil
	case 1:
		return found, nil
	}
	return found, ErrKeyAmbiguous
}

// SortByAge sorts keys oldest first, with keys of unknown age last. It also removes
// duplicates, which a scan can return while the store is rehashing.
func SortByAge(keys []KeyDetails) []KeyDetails {
	slices.SortStableFunc(keys, func(a, b KeyDetails) int {
		if a.Since.IsZero() != b.Since.IsZero() {
			return b.Since.Compare(a.Since)
		}
		return a.Since.Compare(b.Since)
	})
	seen := make(map[driver.ID]bool, len(keys))
	return slices.DeleteFunc(keys, func(k KeyDetails) bool {
		duplicate := seen[k.ID]
		seen[k.ID] = true
		return duplicate
	})
}
