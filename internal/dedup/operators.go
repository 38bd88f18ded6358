package dedup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Keys is what operators see of keys and do to them by hand. The command line and the control
// listener share it. What it removes it writes into the audit log.
//
// An ID that holds a recorded redirect stands for the last hop of its chain.
type Keys struct {
	Store Store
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
	State     KeyState      // empty: every state
	Route     string        // empty: every route
	Cause     string        // of an unknown outcome, or NoCause; empty: any
	OlderThan time.Duration // claimed or completed longer ago, by this replica's clock; 0: any
	Since     time.Duration // claimed or completed not longer ago, likewise
}

// NoCause stands for the cause of an unknown outcome that nobody marked: the replica that sent the request died.
const NoCause = "none"

func (f Filter) has(k *KeyDetails) bool {
	return (f.State == "" || f.State == k.State) && (f.Route == "" || f.Route == k.Route) &&
		(f.Cause == "" || f.Cause == k.Cause || f.Cause == NoCause && k.State == KeyUnknown && k.Cause == "") &&
		(f.OlderThan == 0 || !k.Since.IsZero() && time.Since(k.Since) > f.OlderThan) &&
		(f.Since == 0 || time.Since(k.Since) <= f.Since)
}

// A KeyPage is a part of a listing.
type KeyPage struct {
	Keys []KeyDetails `json:"keys"`
	Next string       `json:"next,omitempty"` // the cursor of the next page; empty after the last one
}

// A Purged is a part of a purge.
type Purged struct {
	Removed int    `json:"removed"`
	Next    string `json:"next,omitempty"`
}

// Show returns what is known of a key, with the recorded response if that is asked for. A free
// key is no error.
func (k Keys) Show(ctx context.Context, id ID, response bool) (KeyDetails, error) {
	e, err := lastHop(ctx, k.Store, id)
	if err != nil {
		return KeyDetails{}, fmt.Errorf("show key: %w", err)
	}
	return details(e, response), nil
}

// List returns a page of the keys that are meant, from the cursor on. See Store.List for what
// a listing promises.
func (k Keys) List(ctx context.Context, f Filter, cursor string, limit int) (KeyPage, error) {
	_, page, err := k.list(ctx, f, cursor, limit)
	return page, err
}

func (k Keys) list(ctx context.Context, f Filter, cursor string, limit int) ([]Entry, KeyPage, error) {
	found, next, err := k.Store.List(ctx, f.State.inStore(), cursor, limit)
	if err != nil {
		return nil, KeyPage{}, fmt.Errorf("list keys: %w", err)
	}
	page := KeyPage{Keys: []KeyDetails{}, Next: next}
	var entries []Entry
	for _, e := range found {
		if e.Data == nil && e.Size > MaxListedData {
			id := e.ID
			if e, err = k.Store.Get(ctx, id); err != nil && !errors.Is(err, ErrUnreadable) {
				return nil, KeyPage{}, fmt.Errorf("list keys: %w", err)
			}
			e.ID = id
		}
		if e.State == Free {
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
func (k Keys) Resolve(ctx context.Context, r Resolution) (Resolved, error) {
	done, action := Resolved{Kept: []KeptKey{}}, Action{Action: ActionResolve}
	if r.Response != nil {
		action.Status = r.Response.Status
	}
	var err error
	for _, seen := range r.Keys {
		var was KeyDetails
		was, err = k.replace(ctx, seen.ID, func(e Entry, known KeyDetails) (Entry, error) { return r.settle(seen, e, known) })
		if err == nil {
			done.Resolved++
			action.add(was)
			continue
		}
		if code, stays := errors.AsType[KeyError](err); stays {
			if done.Kept = append(done.Kept, KeptKey{seen.ID, code}); len(r.Keys) > 1 {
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
func (r *Resolution) settle(seen SeenKey, e Entry, known KeyDetails) (Entry, error) {
	switch {
	case e.State == Recorded:
		return Entry{}, ErrKeyCompleted
	case seen.changed(known):
		return Entry{}, ErrKeyChanged
	case e.State == Claimed && !r.Force:
		return Entry{}, ErrKeyLive
	case r.NotExecuted:
		return Entry{}, nil
	}
	claim, err := DecodeRecord(e.Data)
	if err != nil {
		return Entry{}, err
	}
	// A claim from version 0.1.0 has no hold time, but its TTL started when it was made.
	now := time.Now()
	ttl := cmp.Or(claim.hold, e.TTL+max(0, now.Sub(claim.Time)))
	// The new token keeps a returning holder from mistaking the record for its own.
	return Entry{State: Recorded, Token: NewToken(), TTL: ttl, Data: r.Response.record(claim, now).Encode()}, nil
}

// Remove forgets a recorded response, or an unknown outcome: the next request with the key is
// executed. It returns what it removed, or would not remove.
func (k Keys) Remove(ctx context.Context, seen SeenKey) (KeyDetails, error) {
	was, err := k.replace(ctx, seen.ID, func(e Entry, known KeyDetails) (Entry, error) {
		switch {
		case seen.changed(known):
			return Entry{}, ErrKeyChanged
		case e.State == Claimed:
			return Entry{}, ErrKeyLive
		}
		return Entry{}, nil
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
func (k Keys) replace(ctx context.Context, id ID, next func(Entry, KeyDetails) (Entry, error)) (KeyDetails, error) {
	e, err := lastHop(ctx, k.Store, id)
	if err != nil {
		return KeyDetails{}, fmt.Errorf("read key: %w", err)
	}
	known := details(e, false)
	if e.State == Free {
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
	if entry.State == Free {
		k.cleanUp(ctx, e)
	}
	return known, nil
}

// cleanUp frees the response parts and the quota slot of a removed entry. If the
// store fails, both expire on their own.
func (k Keys) cleanUp(ctx context.Context, removed Entry) {
	r, err := DecodeRecord(removed.Data)
	if err != nil {
		return
	}
	if r.Parts.Count > 0 {
		removeParts(ctx, k.Store, removed.Token, r.Parts.Count)
	}
	if r.slot.quota != "" {
		_ = writeQuota(ctx, k.Store, r.slot.quota, &quotaChange{bucket: r.slot.bucket, remove: true})
	}
}

// Purge removes the recorded responses and unknown outcomes that are meant, of about limit keys
// from the cursor on. Claims of running requests stay, and so does what changes meanwhile.
func (k Keys) Purge(ctx context.Context, f Filter, cursor string, limit int) (Purged, error) {
	entries, page, err := k.list(ctx, f, cursor, limit)
	if err != nil {
		return Purged{}, err
	}
	removed := map[ID]bool{}
	for _, e := range entries {
		if err = k.purgeChain(ctx, f, e, removed); err != nil {
			err = fmt.Errorf("purge keys: %w", err)
			break
		}
	}
	done := Purged{Removed: len(removed), Next: page.Next}
	return done, k.audit(ctx, Action{Action: ActionPurge, State: f.State, Route: f.Route, Keys: done.Removed}, err)
}

// purgeChain removes first and the hops after it, last hop first, and adds their
// IDs to removed. It stops at a hop that must stay, which needs its ancestors.
func (k Keys) purgeChain(ctx context.Context, f Filter, first Entry, removed map[ID]bool) error {
	chain, err := readChain(ctx, k.Store, first)
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(chain) {
		if known := details(e, false); e.State == Claimed || removed[e.ID] || !f.has(&known) {
			return nil
		}
		if _, swapped, err := k.Store.Swap(ctx, e.ID, e.Version(), Entry{}); err != nil || !swapped {
			return err
		}
		removed[e.ID] = true
		k.cleanUp(ctx, e)
	}
	return nil
}
