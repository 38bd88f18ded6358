package keyadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// Purge lists one page of keys, starting at cursor, and removes the recorded responses and unknown
// outcomes that match f. The limit argument is the approximate page size. Purge skips keys that are
// in progress or change concurrently.
//
// Purging is how an operator frees a full store. If the store is still too full for the audit log
// after one page, Purge therefore continues with the next.
func (k Admin) Purge(ctx context.Context, f Filter, cursor string, limit int) (PurgeResult, error) {
	done := PurgeResult{Next: cursor}
	for {
		entries, page, err := k.list(ctx, f, done.Next, limit)
		if err != nil && done.Removed == 0 {
			return PurgeResult{}, err
		}
		removed := map[driver.ID]bool{}
		for _, e := range entries {
			if err = k.purgeChain(ctx, f, e, removed); err != nil {
				err = fmt.Errorf("purge keys: %w", err)
				break
			}
		}
		done = PurgeResult{Removed: done.Removed + len(removed), Next: page.Next}
		err = k.audit(ctx, Action{Action: ActionPurge, State: f.State, Route: f.Route, Keys: done.Removed}, err)
		if !errors.Is(err, ErrNotAudited) || !errors.Is(err, driver.ErrFull) || done.Next == "" {
			return done, err
		}
	}
}

// purgeChain removes the redirect chain that starts at first, in reverse order, and adds the ID of
// each hop that it deletes to the removed map. It stops at a hop that is in progress, does not
// match f, or changes concurrently. The earlier hops are then kept too, because that hop is
// reachable only through them.
func (k Admin) purgeChain(ctx context.Context, f Filter, first driver.Entry, removed map[driver.ID]bool) error {
	first, err := k.withData(ctx, first)
	if err != nil || first.State == driver.Free {
		return err
	}
	chain, err := dedup.ReadChain(ctx, k.Store, first)
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(chain) {
		if current := details(e); e.State == driver.Claimed || removed[e.ID] || !f.matches(&current) {
			return nil
		}
		if _, swapped, err := k.Store.Swap(ctx, e.ID, e.Version(), driver.Entry{}); err != nil || !swapped {
			return err
		}
		removed[e.ID] = true
		dedup.CleanUp(ctx, k.Store, e, driver.Entry{})
	}
	return nil
}
