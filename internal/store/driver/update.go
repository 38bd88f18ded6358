package driver

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// errBusy says that others kept changing an entry at the same time.
var errBusy = errors.New("too many changes by others at the same time")

// ErrInDoubt says that a change may have been written, or may still be.
var ErrInDoubt = errors.New("in doubt")

// Update changes the Data of an entry that all replicas write. change may be called several
// times; nothing is written if it returns nil. The entry lives for ttl from now, but never less
// than it would have.
func Update(ctx context.Context, store Store, id ID, ttl time.Duration, change func(old Entry) ([]byte, error)) error {
	for range 100 {
		old, err := store.Get(ctx, id)
		if err != nil {
			return fmt.Errorf("read what replicas share: %w", err)
		}
		data, err := change(old)
		if err != nil || data == nil {
			return err
		}
		next := Entry{State: Recorded, Token: NewToken(), TTL: max(ttl, old.TTL), Data: data}
		if _, swapped, err := store.Swap(ctx, id, old.Version(), next); err != nil {
			if !errors.Is(err, ErrNotApplied) {
				err = fmt.Errorf("%w: %w", ErrInDoubt, err)
			}
			return fmt.Errorf("write what replicas share: %w", err)
		} else if swapped {
			return nil
		}
		time.Sleep(rand.N(5 * time.Millisecond)) // so that they don't meet again
	}
	return fmt.Errorf("write what replicas share: %w: %w", ErrNotApplied, errBusy)
}
