package dedup

import (
	"context"
	"errors"
	"sync"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A follower is a retry that receives a response while it is still being recorded. It replays the stored
// parts, then polls for new ones until the final record appears.

// pollInterval is the interval at which followers poll the store.
const pollInterval = 200 * time.Millisecond

// follow decides whether op can follow the response of a running request. The decision is empty if
// there is nothing to follow yet. cannotFollow reports that op is not entitled to a replay of that
// response.
func (l *Ledger) follow(ctx context.Context, rule *policy.Rule, op Operation, running driver.Entry) (d Decision, cannotFollow bool) {
	if rule.InFlight != policy.InFlightWait {
		return Decision{}, false
	}
	first := l.firstPart(ctx, running.Token)
	if first.State != driver.Recorded {
		return Decision{}, false
	}
	record, err := DecodeRecord(first.Data)
	if err != nil || PreservesRequest(record.Status) { // op may be the redirect's next hop
		return Decision{}, true
	}
	if d = l.replay(op, first, record); d.Replay == nil {
		return Decision{}, true
	}
	d.Recording = l.recording(op.ID, running.Token, d.Replay)
	return d, false
}

// firstPart returns part 0 of a running request's response. Its state is Recorded if it can be followed.
func (l *Ledger) firstPart(ctx context.Context, holder driver.Token) driver.Entry {
	first, err := l.store.Get(ctx, partID(holder, 0))
	if err != nil {
		return driver.Entry{}
	}
	return first
}

// load reads a store entry. Followers of a live recording share one read, and reuse a miss for half
// a polling interval, so that the load on the store does not grow with their number. The read
// ignores the client's context, because canceling it would cost a store connection.
func (r *Recording) load(id driver.ID) (driver.Entry, error) {
	if !r.Live {
		return r.ledger.store.Get(context.Background(), id)
	}
	key := readKey{r.holder, id}
	read, _ := r.ledger.reads.LoadOrStore(key, sync.OnceValues(func() (driver.Entry, error) {
		e, err := r.ledger.store.Get(context.Background(), id)
		if e.State == driver.Recorded { // too large to cache
			r.ledger.reads.Delete(key)
		} else {
			time.AfterFunc(pollInterval/2, func() { r.ledger.reads.Delete(key) })
		}
		return e, err
	}))
	return read.(func() (driver.Entry, error))()
}

// A readKey identifies a shared read. It includes the token, so that a result from an earlier claim
// of the same key is never reused.
type readKey struct {
	holder driver.Token
	id     driver.ID
}

// pollForEnd checks whether the followed request has finished, and sleeps for one interval if it
// has not.
func (r *Recording) pollForEnd(ctx context.Context) error {
	e, err := r.load(r.id)
	switch {
	case errors.Is(err, driver.ErrUnreadable):
		return err
	case err != nil: // the next call to get handles a store outage
	case e.Token != r.holder:
		return ErrTruncated
	case r.ledger.stateOf(e) == driver.Claimed:
	case e.State != driver.Recorded:
		return ErrTruncated
	default:
		return r.end(e)
	}
	if !waitForPoll(ctx) {
		return ctx.Err()
	}
	return nil
}

// end switches from the live recording to its final record. A small body is inside that record, and its
// parts may already have been removed.
func (r *Recording) end(e driver.Entry) error {
	record, err := DecodeRecord(e.Data)
	if err != nil {
		return err
	}
	r.Live, r.Record, r.complete = false, record, record.Parts
	switch {
	case record.NotStored, int64(len(record.Body)) < r.read.Length && record.Parts.Count == 0:
		return ErrTruncated
	case record.Parts.Count == 0:
		rest := record.Body[r.read.Length:]
		r.complete = r.read
		if len(rest) > 0 {
			r.ready = [][]byte{rest}
			r.complete.Add(rest)
		}
	}
	return nil
}
