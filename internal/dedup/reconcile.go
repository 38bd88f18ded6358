package dedup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// Unresolved is an unknown outcome that a retry may reconcile, as it was before the lookup started.
// Ledger.Recover and Ledger.TakeOver take effect only if the entry has not changed since.
type Unresolved struct {
	Reference    string        // from the original request
	LookupTarget string        // path and query of the lookup
	Age          time.Duration // how long the outcome had been unknown, by the store's clock

	entry driver.Entry
	claim *Record
}

// UnknownFor returns how long the outcome in e has been unknown, by the store's clock. r must be the
// decoded Data of e.
func (r *Record) UnknownFor(e driver.Entry) time.Duration {
	// Whether the outcome was marked or its lease expired, the TTL equaled the hold time at that moment.
	return max(0, r.hold-e.TTL)
}

// reconcilable returns the unknown outcome in e if op may reconcile it, and nil otherwise. The lookup runs
// with op's credentials, so op must repeat the original request on the same route with the same credentials.
func reconcilable(rule *policy.Rule, op Operation, e driver.Entry) *Unresolved {
	if rule.OnUnknownOutcome != policy.UnknownReconcile {
		return nil
	}
	claim, err := DecodeRecord(e.Data)
	if err != nil || claim.Route != rule.Name || claim.Fingerprint != op.Fingerprint || claim.ReplayScope != op.ReplayScope {
		return nil
	}
	target, safe := rule.LookupTarget(claim.Request, op.Target)
	if !safe {
		return nil
	}
	return &Unresolved{Reference: claim.Request.Reference, LookupTarget: target, Age: claim.UnknownFor(e), entry: e, claim: claim}
}

// Recover replaces an unknown outcome with the response that a lookup found, and returns the decision to
// replay it. The caller must set response.Time to the current time.
//
// If another claim or record has replaced u in the meantime, Recover decides from that entry instead. It
// never returns a claim or a store_unavailable rejection, either of which could execute the operation again.
// If the store fails, the decision is still valid, and the key stays unknown until the next retry.
func (l *Ledger) Recover(ctx context.Context, rule *policy.Rule, op Operation, u *Unresolved, response *Record) (Decision, error) {
	response = response.reduceFor(rule)
	next := resolvedEntry(u.entry, u.claim, response)
	found, swapped, err := l.store.Swap(ctx, op.ID, u.entry.Version(), next)
	if err == nil && !swapped && found.State == driver.Free { // freed or expired, but the operation did run
		found, swapped, err = l.store.Swap(ctx, op.ID, driver.Version{}, next)
	}
	if err != nil {
		return l.replay(op, next, response), fmt.Errorf("record recovered response: %w", err)
	}
	if swapped {
		go removeUnfinishedParts(context.WithoutCancel(ctx), l.store, u.entry.Token)
	} else if d := l.decideExisting(ctx, rule, op, found); !d.claimable() && d.Err() == nil {
		return d, nil
	}
	return l.replay(op, next, response), nil
}

// errEntryGone reports that an unknown outcome disappeared during its lookup. Another retry may have
// executed the operation in the meantime, and its short-lived record may have expired already.
var errEntryGone = errors.New("the unknown outcome no longer exists")

// TakeOver is like Claim, but replaces the unknown outcome u, whose operation the caller has proven
// not to have executed. If the entry has changed since u was read, TakeOver claims nothing.
func (l *Ledger) TakeOver(ctx context.Context, rule *policy.Rule, op Operation, u *Unresolved) Decision {
	c := l.newClaim(rule, op)
	c.replaces = u
	found, err := c.acquire(ctx)
	if errors.Is(err, errEntryGone) {
		return Decision{Operation: op, Rejection: outcomeUnknown(), Unresolved: u}
	}
	return c.finish(l.decide(ctx, c, found, err))
}

// released returns the entry that replaces the claim if its request is not executed. Normally that frees the
// key. After TakeOver it is the original unknown outcome, so that the next retry needs a lookup of its own:
// if the upstream rejects this retry, for example because its session has expired, the lookup with the same
// credentials may have missed the item for the same reason.
func (c *Claim) released() driver.Entry {
	if c.replaces == nil {
		return driver.Entry{}
	}
	return driver.Entry{State: driver.Unknown, TTL: c.replaces.entry.TTL, Data: c.replaces.entry.Data}
}
