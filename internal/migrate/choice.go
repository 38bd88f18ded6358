package migrate

import (
	"cmp"
	"context"
	"errors"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

// A Choice says which file's route serves a request.
type Choice struct {
	Other bool  // the other file's route serves the request
	Found bool  // at least one store has an entry for the request
	Err   error // a store failed and may have the deciding entry, so the key must not be claimed

	key, rival key // under the file that serves the request, and under the remaining file
}

// A key is a request's operation under one file.
type key struct {
	store driver.Store
	read  func(context.Context, driver.ID) (driver.Entry, error) // store.Get, possibly with further checks
	op    policy.Operation
}

// get returns the key's entry, which is free if the file rejects the request or does not guard it.
func (k *key) get() (driver.Entry, error) {
	if k.op.ID == "" {
		return driver.Entry{}, nil
	}
	return k.read(context.Background(), k.op.ID)
}

const (
	recorded = 3 // rank of a completed entry
	matching = 4 // added to the rank of an entry that was created by the same request
)

// rank orders the entries of a key that is in both stores. This happens after a crash between a claim and its
// rollback, and when two clients have the same key under only one of the files. A free key has rank 0.
func (k *key) rank(e driver.Entry) int {
	rank := [...]int{driver.Unknown: 1, driver.Claimed: 2, driver.Recorded: recorded}[e.State]
	if r, err := dedup.DecodeRecord(e.Data); err == nil && r.Fingerprint == k.op.Fingerprint && r.ReplayScope == k.op.ReplayScope {
		rank += matching
	}
	return rank
}

// Choose decides which file serves a request, given its operation under each. An operation without an ID means
// that the file rejects the request or does not guard it. A new key costs one read.
func (m *Migration) Choose(own, other policy.Operation) *Choice {
	c := &Choice{key: key{m.Own.Store, m.Own.Store.Get, own}, rival: key{m.Other.Store, m.getOther, other}}
	theirs, otherErr := c.rival.get()
	if otherErr == nil && theirs.State == driver.Free {
		return c
	}
	ours, ownErr := c.key.get()
	ownRank, otherRank := c.key.rank(ours), c.rival.rank(theirs)
	// A failed read may still have found the key. Check both errors, because c.Err keeps only one.
	c.Found = ownRank+otherRank > 0 || errors.Is(errors.Join(ownErr, otherErr), driver.ErrExists)
	// Any entry but a matching record may be left over from a request that backed off, while the store that
	// failed has the record.
	if max(ownRank, otherRank) < matching+recorded {
		c.Err = cmp.Or(otherErr, ownErr)
	}
	// All instances must break a tie in the same way, so the new file wins.
	winsTie := otherRank == ownRank && ownRank > 0 && !m.FromOther
	c.Other = otherRank > ownRank || winsTie
	if c.Other {
		c.key, c.rival = c.rival, c.key
	}
	return c
}

// Contested reports whether the remaining store has the key now. It leaves store errors to Confirm.
func (c *Choice) Contested() bool {
	e, _ := c.rival.get()
	return e.State != driver.Free
}

// Confirm reads the remaining store again after d has claimed the key. It returns d if the request may be
// forwarded. Otherwise, it rolls the claim back and returns a rejection.
func (c *Choice) Confirm(d dedup.Decision) dedup.Decision {
	e, err := c.rival.get()
	// A redirect hop, or a takeover on a route that releases keys, continues an entry that has won the ranking.
	continues := d.Operation.ID != c.key.op.ID || d.Claim.TookOver()
	var rej *rejection.Rejection
	switch {
	case err != nil:
		rej = dedup.StoreFailure(err).Rejection
	case e.State == driver.Free, continues && e.State != driver.Claimed:
		return d
	case e.Token == d.Claim.Token(): // both files name the same store, by different addresses
		return d
	case d.Claim.Resends(): // the first attempt may have had the other file's operation ID
		rej = dedup.RetryableUnknown(nil)
	default:
		rej = dedup.InProgress(time.Second).Rejection
	}
	d.Claim.RollBack(context.Background())
	return dedup.Decision{Operation: d.Operation, Rejection: rej}
}

// fence prevents the remaining store from getting a record for the request, whose unknown outcome u is about
// to be reconciled. u may be left over from a request that backed off, while the instance that executed the
// operation is still trying to record it. fence returns false if that instance has done so, or still has its lease.
func (c *Choice) fence(ctx context.Context, u *dedup.Unresolved) (bool, error) {
	switch e, err := c.rival.get(); {
	case err != nil:
		return false, err
	case c.rival.rank(e) < matching, e.Token == u.Token(): // equal tokens mean that both files name the same store
		return true, nil
	case e.State == driver.Unknown:
		return dedup.Fence(ctx, c.rival.store, c.rival.op.ID, e.Token)
	default:
		return false, nil
	}
}
