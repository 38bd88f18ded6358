// Package keyadmin lists, resolves and purges keys on behalf of operators, and keeps an audit log of
// their changes.
package keyadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// Admin is what operators see of keys and do to them by hand. The command line and the control
// listener share it. What it removes it writes into the audit log.
//
// An ID that holds a recorded redirect stands for the last hop of its chain.
type Admin struct {
	Store driver.Store
	By    string // who acts, for the audit log
}

// A KeyError is why a key stays as it is. Programs rely on its code.
type KeyError string

// Why a key stays as it is.
const (
	ErrKeyFree      KeyError = "key_free"
	ErrKeyLive      KeyError = "key_live"
	ErrKeyCompleted KeyError = "key_completed"
	ErrKeyChanged   KeyError = "key_changed"
)

// Error implements error.
func (e KeyError) Error() string {
	switch e {
	case ErrKeyFree:
		return "the key is free"
	case ErrKeyLive:
		return "a request with the key is running"
	case ErrKeyCompleted:
		return "the key has a recorded response"
	case ErrKeyChanged:
		return "the key changed meanwhile; look at it again"
	default:
		return string(e)
	}
}

// ErrNotAudited is returned beside its cause.
var ErrNotAudited = errors.New("it is done, but the audit log could not be written")

// A Filter says which keys are meant. Its zero value means all.
type Filter struct {
	State     dedup.KeyState // empty: every state
	Route     string         // empty: every route
	Cause     string         // of an unknown outcome, or NoCause; empty: any
	OlderThan time.Duration  // claimed or completed longer ago, by this replica's clock; 0: any
	Since     time.Duration  // claimed or completed not longer ago, likewise
}

// NoCause stands for the cause of an unknown outcome that nobody marked: the replica that sent the request died.
const NoCause = "none"

func (f Filter) has(k *KeyDetails) bool {
	return (f.State == "" || f.State == k.State) && (f.Route == "" || f.Route == k.Route) &&
		(f.Cause == "" || f.Cause == k.Cause || f.Cause == NoCause && k.State == dedup.KeyUnknown && k.Cause == "") &&
		(f.OlderThan == 0 || !k.Since.IsZero() && time.Since(k.Since) > f.OlderThan) &&
		(f.Since == 0 || time.Since(k.Since) <= f.Since)
}

// A KeyPage is a part of a listing.
type KeyPage struct {
	Keys []KeyDetails `json:"keys"`
	Next string       `json:"next,omitempty"` // the cursor of the next page; empty after the last one
}

// A PurgeResult is a part of a purge.
type PurgeResult struct {
	Removed int    `json:"removed"`
	Next    string `json:"next,omitempty"`
}

// Show returns what is known of a key, with the recorded response if that is asked for. A free
// key is no error.
func (k Admin) Show(ctx context.Context, id driver.ID, response bool) (KeyDetails, error) {
	e, err := dedup.LastHop(ctx, k.Store, id)
	if err != nil {
		return KeyDetails{}, fmt.Errorf("show key: %w", err)
	}
	return details(e, response), nil
}

// List returns a page of the keys that are meant, from the cursor on. See Store.List for what
// a listing promises.
func (k Admin) List(ctx context.Context, f Filter, cursor string, limit int) (KeyPage, error) {
	_, page, err := k.list(ctx, f, cursor, limit)
	return page, err
}

func (k Admin) list(ctx context.Context, f Filter, cursor string, limit int) ([]driver.Entry, KeyPage, error) {
	found, next, err := k.Store.List(ctx, f.State.EntryState(), cursor, limit)
	if err != nil {
		return nil, KeyPage{}, fmt.Errorf("list keys: %w", err)
	}
	page := KeyPage{Keys: []KeyDetails{}, Next: next}
	var entries []driver.Entry
	for _, e := range found {
		if e.Data == nil && e.Size > driver.MaxListedData {
			id := e.ID
			if e, err = k.Store.Get(ctx, id); err != nil && !errors.Is(err, driver.ErrUnreadable) {
				return nil, KeyPage{}, fmt.Errorf("list keys: %w", err)
			}
			e.ID = id
		}
		if e.State == driver.Free {
			continue // gone meanwhile
		}
		if known := details(e, false); f.has(&known) {
			page.Keys, entries = append(page.Keys, known), append(entries, e)
		}
	}
	return entries, page, nil
}

// Resolve settles unknown outcomes with what an operator found out. r must be valid. A key that
// stays as it is is no error, unless it is the only one.
func (k Admin) Resolve(ctx context.Context, r Resolution) (ResolveResult, error) {
	done, action := ResolveResult{Kept: []SkippedKey{}}, Action{Action: ActionResolve}
	if r.Response != nil {
		action.Status = r.Response.Status
	}
	var err error
	for _, seen := range r.Keys {
		var was KeyDetails
		was, err = k.replace(ctx, seen.ID, func(e driver.Entry, known KeyDetails) (driver.Entry, error) { return r.settle(seen, e, known) })
		if err == nil {
			done.Resolved++
			action.add(was)
			continue
		}
		if code, stays := errors.AsType[KeyError](err); stays {
			if done.Kept = append(done.Kept, SkippedKey{seen.ID, code}); len(r.Keys) > 1 {
				err = nil
			}
		}
		if err != nil {
			break
		}
	}
	return done, k.audit(ctx, action, err)
}

// settle returns what comes in the place of an unknown outcome, or why that stays.
func (r *Resolution) settle(seen KeyRef, e driver.Entry, known KeyDetails) (driver.Entry, error) {
	switch {
	case e.State == driver.Recorded:
		return driver.Entry{}, ErrKeyCompleted
	case seen.changed(known):
		return driver.Entry{}, ErrKeyChanged
	case e.State == driver.Claimed && !r.Force:
		return driver.Entry{}, ErrKeyLive
	case r.NotExecuted:
		return driver.Entry{}, nil
	}
	return dedup.ResolvedEntry(e, r.Response.record(time.Now()))
}

// Remove forgets a recorded response, or an unknown outcome: the next request with the key is
// executed. It returns what it removed, or would not remove.
func (k Admin) Remove(ctx context.Context, seen KeyRef) (KeyDetails, error) {
	was, err := k.replace(ctx, seen.ID, func(e driver.Entry, known KeyDetails) (driver.Entry, error) {
		switch {
		case seen.changed(known):
			return driver.Entry{}, ErrKeyChanged
		case e.State == driver.Claimed:
			return driver.Entry{}, ErrKeyLive
		}
		return driver.Entry{}, nil
	})
	if err != nil {
		return was, err
	}
	action := Action{Action: ActionPurge}
	action.add(was)
	return was, k.appendAudit(ctx, action)
}

// replace puts what next returns in the place of what is under a key, as long as that stays what it
// was. It returns what was there.
func (k Admin) replace(ctx context.Context, id driver.ID, next func(driver.Entry, KeyDetails) (driver.Entry, error)) (KeyDetails, error) {
	e, err := dedup.LastHop(ctx, k.Store, id)
	if err != nil {
		return KeyDetails{}, fmt.Errorf("read key: %w", err)
	}
	known := details(e, false)
	if e.State == driver.Free {
		return known, ErrKeyFree
	}
	entry, err := next(e, known)
	if err != nil {
		return known, err
	}
	_, swapped, err := k.Store.Swap(ctx, e.ID, e.Version(), entry)
	switch {
	case err != nil:
		return known, fmt.Errorf("change key: %w", err)
	case !swapped:
		return known, ErrKeyChanged
	}
	if entry.State == driver.Free {
		dedup.CleanUp(ctx, k.Store, e)
	}
	return known, nil
}

// Purge removes the recorded responses and unknown outcomes that are meant, of about limit keys
// from the cursor on. Claims of running requests stay, and so does what changes meanwhile.
func (k Admin) Purge(ctx context.Context, f Filter, cursor string, limit int) (PurgeResult, error) {
	entries, page, err := k.list(ctx, f, cursor, limit)
	if err != nil {
		return PurgeResult{}, err
	}
	removed := map[driver.ID]bool{}
	for _, e := range entries {
		if err = k.purgeChain(ctx, f, e, removed); err != nil {
			err = fmt.Errorf("purge keys: %w", err)
			break
		}
	}
	done := PurgeResult{Removed: len(removed), Next: page.Next}
	return done, k.audit(ctx, Action{Action: ActionPurge, State: f.State, Route: f.Route, Keys: done.Removed}, err)
}

// purgeChain removes first and the hops after it, last hop first, and adds their
// IDs to removed. It stops at a hop that must stay, which needs its ancestors.
func (k Admin) purgeChain(ctx context.Context, f Filter, first driver.Entry, removed map[driver.ID]bool) error {
	chain, err := dedup.ReadChain(ctx, k.Store, first)
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(chain) {
		if known := details(e, false); e.State == driver.Claimed || removed[e.ID] || !f.has(&known) {
			return nil
		}
		if _, swapped, err := k.Store.Swap(ctx, e.ID, e.Version(), driver.Entry{}); err != nil || !swapped {
			return err
		}
		removed[e.ID] = true
		dedup.CleanUp(ctx, k.Store, e)
	}
	return nil
}
