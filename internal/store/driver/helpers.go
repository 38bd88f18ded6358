package driver

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// ErrInDoubt means that a failed write may have been applied or may still be applied later. Errors
// returned by Update may wrap ErrInDoubt.
var ErrInDoubt = errors.New("write may have been applied")

var errContention = errors.New("too many concurrent updates")

// Update performs a read-modify-write on the Data of an entry that all instances share, creating
// the entry if necessary. The entry's TTL is raised to ttl, but never shortened.
//
// Update retries after a conflict, so it may call the change function several times. If that
// function returns nil data or an error, Update writes nothing and returns the function's error, if
// any. The error from a failed write wraps either ErrNotApplied or ErrInDoubt.
func Update(ctx context.Context, store Store, id ID, ttl time.Duration, change func(old Entry) ([]byte, error)) error {
	for range 100 {
		old, err := store.Get(ctx, id)
		if err != nil {
			return fmt.Errorf("read shared entry: %w", err)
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
			return fmt.Errorf("write shared entry: %w", err)
		} else if swapped {
			return nil
		}
		time.Sleep(rand.N(5 * time.Millisecond)) // jitter makes another conflict less likely
	}
	return fmt.Errorf("write shared entry: %w: %w", ErrNotApplied, errContention)
}

// IsListed reports whether List may return id. Only internal IDs are excluded.
func IsListed(id ID) bool { return !strings.HasPrefix(string(id), ".") }

// NotApplied returns an error that wraps both ErrNotApplied and err.
func NotApplied(err error) error {
	if errors.Is(err, ErrNotApplied) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrNotApplied, err)
}

// Exists returns an error that wraps both ErrExists and err, or nil if err is nil.
func Exists(err error) error {
	if err == nil || errors.Is(err, ErrExists) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrExists, err)
}

// CheckOpen returns an error that wraps ErrNotApplied if the store is closed or ctx is done. Stores
// call it at the start of every operation.
func CheckOpen(ctx context.Context, closed bool) error {
	if closed {
		return NotApplied(ErrClosed)
	}
	if err := ctx.Err(); err != nil {
		return NotApplied(err)
	}
	return nil
}

// ShardOf returns the result of s's Sharder, or "" if it has none.
func ShardOf(s Store, id ID) string {
	if sharder, ok := s.(Sharder); ok {
		return sharder.Shard(id)
	}
	return ""
}
