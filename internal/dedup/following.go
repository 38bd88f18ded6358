package dedup

import (
	"context"
	"errors"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A follower is a retry that receives a response while it is still being recorded. It replays the stored
// parts, then polls for new ones until the final record appears.

// lookAgain is the interval at which followers poll the store.
const lookAgain = 200 * time.Millisecond

// follow decides whether a request can follow the response of a running one. The decision is empty if there
// is nothing to follow yet. barred reports that the request is not entitled to a replay of that response.
func (l *Ledger) follow(ctx context.Context, rule *policy.Rule, op Operation, running driver.Entry) (d Decision, barred bool) {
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

// A reply is the result of a store read that is shared by the followers in this process.
type reply struct {
	driver.Entry
	err  error
	done chan struct{} // closed when Entry and err are set
}

// look reads a store entry. Followers of a live recording share one read. The read ignores the client's
// context, because canceling it would cost a store connection.
func (r *Recording) look(id driver.ID) (driver.Entry, error) {
	if !r.Live {
		return r.ledger.store.Get(context.Background(), id)
	}
	mine, key := &reply{done: make(chan struct{})}, replyKey{r.holder, id}
	if other, asked := r.ledger.replies.LoadOrStore(key, mine); asked {
		others := other.(*reply)
		<-others.done
		return others.Entry, others.err
	}
	defer close(mine.done)
	mine.Entry, mine.err = r.ledger.store.Get(context.Background(), id)
	if mine.State == driver.Recorded { // too large to cache
		r.ledger.replies.Delete(key)
	} else {
		time.AfterFunc(lookAgain/2, func() { r.ledger.replies.Delete(key) })
	}
	return mine.Entry, mine.err
}

// A replyKey identifies a shared read. It includes the token, so that a reply about an earlier claim
// of the same key is never reused.
type replyKey struct {
	holder driver.Token
	id     driver.ID
}

// lookForEnd checks whether the followed request has ended, and sleeps for one interval if it has not.
func (r *Recording) lookForEnd(ctx context.Context) error {
	e, err := r.look(r.id)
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
	if !pause(ctx) {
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
