package dedup

import (
	"context"
	"errors"
	"sync"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// The pauses between two questions to the store about a key that requests wait for.
const (
	firstPause = 25 * time.Millisecond
	lastPause  = 250 * time.Millisecond
)

// waiting has the requests that wait in this process for others with their keys.
type waiting struct {
	mu     sync.Mutex
	queues map[driver.ID]*queue
}

// A queue is the requests that wait for one key. One of them at a time asks the store for all.
type queue struct {
	length  int           // guarded by waiting.mu
	turn    chan struct{} // has a value while one of them asks
	ended   chan struct{} // has a value when the running request has ended in this process
	decided chan struct{} // closed when found and err are for all of them
	found   driver.Entry
	err     error
}

// Wait decides about an operation that Claim found in progress. It waits until the running
// request has ended, or its response has begun and can be followed. Then it replays that, takes the
// key if it is free, or refuses for another reason. When ctx ends first, it refuses as Claim did.
func (l *Ledger) Wait(ctx context.Context, rule *policy.Rule, op Operation) Decision {
	for place := op.ID; ; {
		q, c := l.waiting.join(place), l.newClaim(rule, op)
		d := c.finish(l.wait(ctx, c, q, place))
		l.waiting.leave(place, q)
		if !d.InProgress() || ctx.Err() != nil {
			return d
		}
		if d.Operation.ID != op.ID { // the request follows a redirect, and that hop is running
			op, place = d.Operation, d.Operation.ID
		}
		if d.barred { // the others follow the running response, and this one must wait for its end
			place = op.ID + atEnd
		}
	}
}

// atEnd follows an ID in the name of the queue of those who can't follow the running response.
const atEnd = ".end"

// wait waits until the store has something new for the requests of the queue, and decides about this one.
func (l *Ledger) wait(ctx context.Context, c *Claim, q *queue, place driver.ID) Decision {
	select {
	case <-ctx.Done():
		return inProgress(c.rule.Lease)
	case q.turn <- struct{}{}:
		defer func() { <-q.turn }()
	case <-q.decided:
	}
	for pause := firstPause; ; pause = min(2*pause, lastPause) {
		select {
		case <-q.decided:
			return l.decide(context.WithoutCancel(ctx), c, q.found, q.err)
		default:
		}
		select {
		case <-q.ended:
		case <-time.After(min(pause, c.op.TTL/2)): // a record must not come and expire between two questions
		case <-ctx.Done():
			return inProgress(c.rule.Lease)
		}
		found, err := c.take(context.WithoutCancel(ctx))
		switch {
		case err == nil && found.State == driver.Free:
			if ctx.Err() != nil { // nobody is there any more to execute it
				c.inDoubt = true
				return inProgress(c.rule.Lease)
			}
			return l.decide(context.WithoutCancel(ctx), c, found, nil)
		case err == nil && found.State == driver.Claimed && (place != c.op.ID || l.firstPart(ctx, found.Token).State != driver.Recorded):
		case err != nil && !errors.Is(err, driver.ErrUnreadable) && !errors.Is(err, errChainChanged): // the store may be back in time
			c.reset()
		default:
			l.waiting.share(place, q, found, err)
		}
	}
}

func (w *waiting) join(id driver.ID) *queue {
	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.queues[id]
	if q == nil {
		q = &queue{turn: make(chan struct{}, 1), ended: make(chan struct{}, 1), decided: make(chan struct{})}
		if w.queues == nil {
			w.queues = map[driver.ID]*queue{}
		}
		w.queues[id] = q
	}
	q.length++
	return q
}

func (w *waiting) leave(id driver.ID, q *queue) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if q.length--; q.length == 0 && w.queues[id] == q {
		delete(w.queues, id)
	}
}

// share lets all requests of a queue go on with what was found. A later one waits anew.
func (w *waiting) share(id driver.ID, q *queue, found driver.Entry, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q.found, q.err = found, err
	close(q.decided)
	delete(w.queues, id)
}

// wake says that a request has ended in this process.
func (w *waiting) wake(id driver.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, place := range [...]driver.ID{id, id + atEnd} {
		if q := w.queues[place]; q != nil {
			select {
			case q.ended <- struct{}{}:
			default:
			}
		}
	}
}
