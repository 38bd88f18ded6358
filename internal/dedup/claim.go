package dedup

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A Claim is the right to execute an operation once. It renews its lease by itself until one of
// Complete, Unknown and Release ends it. Each of these may be called again when it has failed.
type Claim struct {
	ledger    *Ledger
	rule      *policy.Rule
	op        Operation
	token     driver.Token
	began     time.Time
	takenOver bool
	inDoubt   bool // the store may hold the claim, so it must be rolled back unless it executes
	stuck     bool // the rollback queue was full
	mayBeFree bool // a release got no reply: a retry may have claimed the key since
	slot      quotaSlot
	redirect  redirectLink
	extended  time.Time // when extendAncestors last succeeded

	completed   atomic.Bool // Complete has sent a record to the store
	undelivered atomic.Bool // see Undelivered

	mu       sync.Mutex // guards what follows
	timer    *time.Timer
	leaseEnd time.Time // the holder's own estimate, never late
	ended    bool
	lost     bool
	pin      partPin
}

// ErrFenced says that a claim is not its holder's any more: its lease had ended and another took
// it, or it was released by hand.
var ErrFenced = errors.New("the claim belongs to another holder by now")

// take tries to reserve the key. It returns the conflicting entry, or a zero Entry
// on success.
func (c *Claim) take(ctx context.Context) (driver.Entry, error) {
	if err := c.extendAncestors(ctx); err != nil {
		return driver.Entry{}, err
	}
	c.began = time.Now()
	c.leaseEnd = c.began.Add(c.rule.Lease)
	c.slot = newSlot(&c.op)
	for seen := (driver.Version{}); ; {
		next := c.lease()
		next.State, next.Token, next.Data = driver.Claimed, c.token, c.encodeClaim("")
		found, swapped, err := c.ledger.store.Swap(ctx, c.op.ID, seen, next)
		found.State = c.ledger.stateOf(found)
		switch {
		case err != nil:
			c.inDoubt = !errors.Is(err, driver.ErrNotApplied) && !errors.Is(err, driver.ErrUnreadable)
			return driver.Entry{}, fmt.Errorf("claim key: %w", err)
		case swapped:
			c.takenOver = seen != driver.Version{}
			return driver.Entry{}, nil
		case found.State == driver.Free:
			seen, c.slot = driver.Version{}, newSlot(&c.op)
		case found.State == driver.Unknown:
			old, ok := mayTakeOver(c.rule, found)
			if !ok {
				return found, nil
			}
			seen, c.slot = found.Version(), old.slot
		case found.State == driver.Claimed:
			return c.ledger.shortenLease(ctx, c.op.ID, found), nil
		default:
			return found, nil
		}
	}
}

// lease returns the change that starts a new lease. If the holder dies, the entry
// remains for the full hold time after that lease expires.
func (c *Claim) lease() driver.Entry {
	return driver.Entry{Lease: c.rule.Lease, TTL: c.rule.Lease + c.op.Hold}
}

// encodeClaim returns the Data of the claim or, with a cause, of its unknown outcome.
func (c *Claim) encodeClaim(cause string) []byte {
	return c.encode(&Record{Time: c.began, Lease: c.rule.Lease, Cause: cause, Metadata: Metadata{hold: c.op.Hold}})
}

// encode says in a record which operation it is of, and returns its bytes.
func (c *Claim) encode(r *Record) []byte {
	r.Fingerprint, r.ReplayScope, r.Route, r.Replica = c.op.Fingerprint, c.op.ReplayScope, c.rule.Name, c.ledger.replica
	r.slot, r.redirect = c.slot, c.redirect
	return r.Encode()
}

// finish completes the decision about an attempt to claim, and rolls the attempt
// back if it failed.
func (c *Claim) finish(d Decision) Decision {
	if d.Operation.ID == "" {
		d.Operation = c.op
	}
	if d.Claim != c {
		c.rollBackIfInDoubt()
		d.Stuck = d.Stuck || c.stuck && d.Rejection != nil
	}
	return d
}

// RollBack ends a claim whose request will not be forwarded. Unlike Release, it
// frees the key in the background and retries until the store replies.
func (c *Claim) RollBack(ctx context.Context) {
	c.stopRenewing()
	c.inDoubt = true
	c.releaseSlot(ctx)
	c.rollBackIfInDoubt()
}

func (c *Claim) rollBackIfInDoubt() {
	if c.inDoubt && !c.ledger.rollBack(c.op.ID, c.token) {
		c.stuck = true
	}
	c.inDoubt = false
}

// reset prepares another attempt after take has failed. That needs a new token: a release of the old
// one may be on its way to the store, and would free the key while the request runs.
func (c *Claim) reset() {
	c.rollBackIfInDoubt()
	c.token = driver.NewToken()
}

// stateOf is the state of an entry. A claim whose end this replica is still telling the store is
// in progress, though its lease may have ended meanwhile.
func (l *Ledger) stateOf(e driver.Entry) driver.State {
	if e.State == driver.Unknown {
		if _, ending := l.ending.Load(e.Token); ending {
			return driver.Claimed
		}
	}
	return e.State
}

// shortenLease renews the lease of another's claim, once and for its holder, if that is clearly
// longer than the holder made it. The store's clock was set back then, and the key of a dead
// replica must not stay in progress for as long.
func (l *Ledger) shortenLease(ctx context.Context, id driver.ID, found driver.Entry) driver.Entry {
	record, err := DecodeRecord(found.Data)
	if err == nil && record.Lease > 0 && found.Lease > record.Lease+time.Second {
		if _, swapped, _ := l.store.Swap(ctx, id, found.Version(), driver.Entry{Lease: record.Lease}); swapped {
			found.Lease = record.Lease
		}
	}
	return found
}

// smallBody is the largest body that waits in memory for a store that is full. Most responses of APIs are smaller.
const smallBody = 64 << 10

// Complete records the response of the operation, once the steps before it have succeeded: they store the
// last parts. If the store has no room for a large response, a small record says so in its place, so that
// the key never runs again: r.NotStored tells that. For a small response Complete returns driver.ErrFull; see Persist.
func (c *Claim) Complete(ctx context.Context, r *Record, before ...func(context.Context) error) error {
	var err error
	for i := 0; i < len(before) && err == nil; i++ {
		err = before[i](ctx)
	}
	c.completed.Store(true)
	if err == nil {
		err = c.end(ctx, driver.Entry{State: driver.Recorded, TTL: c.TTL(), Data: c.encode(r)})
	}
	if errors.Is(err, driver.ErrFull) && !r.NotStored && (len(r.Body) > smallBody || r.Parts.Count > 0) {
		err = c.end(ctx, driver.Entry{State: driver.Recorded, TTL: c.TTL(), Data: c.encode(r.notStored("no room in the store"))})
		r.NotStored = err == nil
	}
	if r.Parts.Count > 0 && (r.NotStored || errors.Is(err, ErrFenced)) {
		c.RemoveParts(ctx, r.Parts.Count)
	}
	return err
}

// Unknown ends the claim of an operation that may have been executed and has no response, by
// the rule's policy: it is held, with the cause for operators, or released.
func (c *Claim) Unknown(ctx context.Context, cause string) error {
	if c.rule.OnUnknownOutcome == policy.UnknownRelease {
		return c.Release(ctx)
	}
	return c.end(ctx, driver.Entry{State: driver.Unknown, TTL: c.op.Hold, Data: c.encodeClaim(cause)})
}

// Release frees the key of an operation that was provably not executed.
func (c *Claim) Release(ctx context.Context) error {
	err := c.end(ctx, driver.Entry{})
	if err == nil || c.mayBeFree && errors.Is(err, ErrFenced) {
		c.releaseSlot(ctx)
	} else if !errors.Is(err, driver.ErrNotApplied) && !errors.Is(err, ErrFenced) {
		c.mayBeFree = true
	}
	return err
}

// end puts next in the place of the claim, and stops renewing it.
func (c *Claim) end(ctx context.Context, next driver.Entry) error {
	c.stopRenewing()
	for seen := c.version(driver.Claimed); ; {
		found, swapped, err := c.ledger.store.Swap(ctx, c.op.ID, seen, next)
		switch {
		case err != nil:
			return fmt.Errorf("end claim: %w", err)
		case swapped:
			if next.State == driver.Unknown { // nobody needs to wait for it any more
				c.ledger.ending.Delete(c.token)
			}
			c.ledger.waiting.wake(c.op.ID)
			return nil
		case found.State == driver.Free && next.State == driver.Recorded && seen.State != driver.Free:
			seen, next.Token = driver.Version{}, c.token // the claim is gone, and the response must not be lost
		default:
			c.mu.Lock()
			c.lost = true
			c.mu.Unlock()
			return ErrFenced
		}
	}
}

// Token is the claim's fencing token.
func (c *Claim) Token() driver.Token { return c.token }

// TTL returns how long the operation's record lives after its completion.
func (c *Claim) TTL() time.Duration {
	if c.undelivered.Load() {
		return c.op.Hold
	}
	return c.op.TTL
}

// Lost reports whether the holder found its claim gone, or taken over, or did not renew it in
// time.
func (c *Claim) Lost() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteLateness()
	return c.lost
}

// noteLateness notes a lease that has ended before the claim. It needs mu.
func (c *Claim) noteLateness() {
	if !c.ended && !time.Now().Before(c.leaseEnd) {
		c.lost = true
	}
}

// keepRenewing renews the lease whenever a third of it has passed.
func (c *Claim) keepRenewing() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer = time.AfterFunc(time.Until(c.leaseEnd)-c.rule.Lease*2/3, c.renew)
}

// renew runs on the timer. A renewal that fails is soon tried again.
func (c *Claim) renew() {
	sent := time.Now()
	_, swapped, err := c.ledger.store.Swap(context.Background(), c.op.ID, c.version(driver.Claimed), c.lease())
	if swapped {
		_ = c.extendAncestors(context.Background()) // retried at the next renewal
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.rule.Lease / 3
	switch {
	case c.ended:
		return
	case err != nil:
		next = c.rule.Lease / 10
	case !swapped:
		c.lost = true
		return
	default:
		c.leaseEnd = sent.Add(c.rule.Lease)
	}
	c.noteLateness()
	c.timer.Reset(next)
}

func (c *Claim) stopRenewing() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteLateness()
	c.ended = true
	if c.timer != nil {
		c.timer.Stop()
	}
}

// Persist repeats end, one of the ways to end the claim, until the store takes it, the claim is
// another's, the entry would have expired, or ctx ends. It returns the last error. Meanwhile the
// key is in progress to this replica.
func (c *Claim) Persist(ctx context.Context, end func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.lease().TTL)
	defer cancel()
	defer c.stopRenewing() // end may fail before it gets that far
	c.ledger.ending.Store(c.token, nil)
	// A request may have seen the entry just before the end, and ask only now.
	defer time.AfterFunc(10*time.Second, func() { c.ledger.ending.Delete(c.token) })
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		err := end(ctx)
		if err == nil || errors.Is(err, ErrFenced) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
		}
	}
}

// version returns the version of this claim's entry in the given state.
func (c *Claim) version(state driver.State) driver.Version {
	return driver.Version{Token: c.token, State: state}
}
