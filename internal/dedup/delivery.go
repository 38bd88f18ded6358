package dedup

import (
	"context"
	"fmt"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// simultaneous separates concurrent duplicates from retries. A duplicate that arrives within this
// time of the original request is assumed to be concurrent, like a double click. A later duplicate
// is assumed to be the retry of a client that timed out. The proxy has to guess, because it doesn't
// always see the client disconnect.
const simultaneous = 5 * time.Second

// isUnattended reports whether the client of a running claim has probably stopped waiting.
//
// claim.Time may come from another instance's clock. Clock skew is harmless here, because the
// result only decides whether a duplicate waits or is rejected with in_progress.
func (l *Ledger) isUnattended(token driver.Token, claim *Record) bool {
	_, abandoned := l.abandoned.Load(token)
	// the request is over, but its result or rollback has yet to reach the store
	_, ending := l.ending.Load(token)
	return claim.clientGone || abandoned || ending || time.Since(claim.Time) > simultaneous
}

// MarkClientGone records that the claim's client has disconnected, so that a retry may wait for the
// response instead of being rejected as a concurrent duplicate. The mark takes effect on this
// instance immediately. MarkClientGone then makes one attempt to write the mark to the store, where
// other instances can see it.
//
// MarkClientGone may run concurrently with any other method: it changes neither the lease nor the
// TTL, and has no effect once the claim has ended.
func (c *Claim) MarkClientGone() {
	abandoned := &c.ledger.abandoned
	token := c.token
	abandoned.Store(token, nil)
	time.AfterFunc(simultaneous, func() { abandoned.Delete(token) })
	record, err := DecodeRecord(c.data) // encodeClaim would race with SetRedirect
	if err != nil {
		return
	}
	record.clientGone = true
	// Ignore the error. The mark is only a hint, and the store's metrics already count the failure.
	_, _, _ = c.ledger.store.Swap(context.Background(), c.op.ID,
		c.version(driver.Claimed), driver.Entry{Data: record.Encode()})
}

// A key derived from a fingerprint has a short TTL, called its window. An identical request that
// arrives after the window is assumed to be a deliberate repeat. That assumption holds only if the
// client saw the response. So if the client disconnects, the record is kept until the response is
// first delivered, up to a maximum of Operation.UndeliveredTTL. A server error doesn't tell the
// client whether the operation took effect, so it is kept for Operation.ErrorTTL even if delivered.

// MarkUndelivered marks the response as not fully received by the client, which extends the
// record's TTL to Operation.UndeliveredTTL. It may be called before or after Complete, and
// concurrently with Persist. It accesses the store only if the record was already written with a
// shorter TTL.
func (c *Claim) MarkUndelivered(ctx context.Context) error {
	if c.op.UndeliveredTTL == c.op.TTL || c.undelivered.Swap(true) || !c.completed.Load() {
		return nil
	}
	if err := c.setTTL(ctx, c.op.UndeliveredTTL); err != nil {
		return fmt.Errorf("extend TTL of undelivered record: %w", err)
	}
	return nil
}

// MarkDelivered marks the response as fully received by the client. It accesses the store only if
// MarkUndelivered has extended the record's TTL.
func (c *Claim) MarkDelivered(ctx context.Context) error {
	if !c.undelivered.Swap(false) {
		return nil
	}
	return c.ledger.MarkDelivered(ctx, c.op, c.token)
}

// AwaitsDelivery reports whether the caller must call Ledger.MarkDelivered after sending all of
// d.Replay. Call AwaitsDelivery before reading from d.Replay.Reader, because reading can change the
// result.
func (d *Decision) AwaitsDelivery() bool {
	op := d.Operation
	mayBeExtended := d.Replay.TTL > op.TTL || d.Replay.IsLive()
	return op.UndeliveredTTL > op.TTL && mayBeExtended
}

// MarkDelivered lowers the TTL of a delivered record to op.DeliveredTTL, provided that the record
// was written with the given token. It never raises the TTL. The record keeps its token, because
// the IDs of its parts contain the token.
func (l *Ledger) MarkDelivered(ctx context.Context, op policy.Operation, token driver.Token) error {
	// If the record is a redirect that the client has followed, it must keep its TTL. In that case,
	// LastHop returns a later hop, whose token differs.
	e, err := LastHop(ctx, l.store, op.ID)
	if err == nil && e.Version() == (driver.Version{Token: token, State: driver.Recorded}) && e.TTL > op.TTL {
		var r *Record
		if r, err = DecodeRecord(e.Data); err == nil {
			if ttl := op.DeliveredTTL(r.IsServerError()); ttl < e.TTL {
				_, _, err = l.store.Swap(ctx, op.ID, e.Version(), withTTL(ttl, r.mark()))
			}
		}
	}
	if err != nil {
		return fmt.Errorf("shorten TTL of delivered record: %w", err)
	}
	return nil
}
