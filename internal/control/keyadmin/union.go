package keyadmin

import (
	"context"
	"errors"
	"strings"

	"idemproxy/internal/store/driver"
)

// keys returns the store that holds the keys, which during a migration is the union of both stores.
func (k Admin) keys() driver.Store {
	if k.Other == nil {
		return k.Store
	}
	return union{k.Store, k.Other}
}

// Stores selects the stores of a migration. It is empty without one.
type Stores string

// The choices of stores.
const (
	OldStore   Stores = "old"
	NewStore   Stores = "new"
	BothStores Stores = "both"
)

// ErrWhichStore reports that a Stores value is missing during a migration, invalid, or set without a migration.
var ErrWhichStore = errors.New("the stores to purge must be named during a migration, and only then")

// only returns an Admin for the selected stores.
func (k Admin) only(which Stores) (Admin, error) {
	own, other := OldStore, NewStore
	if k.OtherIsOld {
		own, other = other, own
	}
	switch migrating := k.Other != nil; {
	case !migrating && which == "", migrating && which == BothStores:
		return k, nil
	case migrating && which == own:
		return Admin{Store: k.Store}, nil
	case migrating && which == other:
		return Admin{Store: k.Other}, nil
	}
	return Admin{}, ErrWhichStore
}

// A union presents the entries of two stores as one. The caller closes both stores.
type union struct {
	driver.Store
	other driver.Store
}

// Get implements driver.Store. If both stores have id, it prefers an unknown outcome, so that every one
// that is listed can be resolved.
func (u union) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	own, err := u.Store.Get(ctx, id)
	if err != nil || own.State == driver.Unknown {
		return own, err
	}
	other, err := u.other.Get(ctx, id)
	if err != nil || own.State == driver.Free || other.State == driver.Unknown {
		return other, err
	}
	return own, nil
}

// Swap implements driver.Store. It writes to the store whose entry has the expected token.
func (u union) Swap(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	switch e, err := u.other.Get(ctx, id); {
	case err != nil:
		return driver.Entry{}, false, driver.NotApplied(err)
	case e.State != driver.Free && e.Token == expected.Token:
		return u.other.Swap(ctx, id, expected, next)
	}
	return u.Store.Swap(ctx, id, expected, next)
}

// List implements driver.Store. It lists one store after the other.
func (u union) List(ctx context.Context, filter driver.State, cursor string, limit int) ([]driver.Entry, string, error) {
	const otherPrefix = "other~"
	if cursor, ok := strings.CutPrefix(cursor, otherPrefix); ok {
		page, next, err := u.other.List(ctx, filter, cursor, limit)
		if next != "" {
			next = otherPrefix + next
		}
		return page, next, err
	}
	page, next, err := u.Store.List(ctx, filter, cursor, limit)
	if next == "" {
		next = otherPrefix
	}
	return page, next, err
}
