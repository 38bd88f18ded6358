package dedup

import (
	"context"
	"errors"
	"sync"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/task"
)

// Minimum and maximum intervals at which waiting requests poll the store. The interval grows
// exponentially. Pub/sub and LISTEN are not used, because connection poolers and managed services
// forbid them, and polling would still be needed for lost notifications.
const (
	minWaitInterval = 25 * time.Millisecond
	maxWaitInterval = 250 * time.Millisecond
)

// waiters tracks the requests in this process that are waiting for another request with the same
// key to finish.
type waiters struct {
	mu     sync.Mutex
	queues map[driver.ID]*waitQueue
}

// A waitQueue holds the requests that wait for one key. One request at a time polls the store and
// shares the result with the others.
type waitQueue struct {
	length  int           // number of waiting requests; guarded by waiters.mu
	turn    chan struct{} // semaphore held by the polling request
	ended   chan struct{} // signaled when the running request finishes in this process
	decided chan struct{} // closed once the found and err fields hold the poll result
	watched time.Time     // policy.Operation.Watched of the request that polled last
	found   driver.Entry
	err     error
}

// Wait handles an operation that Claim reported as in progress. It blocks until the running request
// finishes or starts streaming a response that can be replayed to op. Wait then replays the
// response, claims the key if it is free, or rejects the request. If ctx is done first, Wait
// returns an in_progress rejection.
func (l *Ledger) Wait(ctx context.Context, rule *policy.Rule, op policy.Operation) Decision {
	for queueID := op.ID; ; {
		q := l.waiters.join(queueID)
		c := l.newClaim(rule, op)
		d := c.finish(l.wait(ctx, c, q, queueID))
		l.waiters.leave(queueID, q)
		if !d.InProgress() || ctx.Err() != nil {
			return d
		}

		// the request was redirected, so wait for the hop that is running
		if d.Operation.ID != op.ID {
			op = *d.Operation
			queueID = d.Operation.ID
		}
		op.Watched = c.op.Watched
		// If this request may not read the response while it is being recorded, wait for the
		// recording to finish.
		if d.Conflict.cannotFollow {
			queueID = op.ID + endQueueSuffix
		}
	}
}

// endQueueSuffix is appended to a key's ID to name a second wait queue for that key. Requests in
// that queue cannot read a response while it is being recorded and must wait for the recording to
// finish.
const endQueueSuffix = ".end"

// wait blocks until the key's state changes and returns the decision for c. It polls the store
// only while it holds q.turn.
func (l *Ledger) wait(ctx context.Context, c *Claim, q *waitQueue, queueID driver.ID) Decision {
	outwaited := c.op.Outwaited()
	select {
	case <-ctx.Done():
		return InProgress(c.rule.Lease)
	case q.turn <- struct{}{}:
		defer func() { <-q.turn }()
	case <-q.decided:
	}
	q.catchUp(c, outwaited)

	for delay := minWaitInterval; ; delay = min(2*delay, maxWaitInterval) {
		select {
		case <-q.decided:
			return l.decide(context.WithoutCancel(ctx), c, q.found, q.err)
		default:
		}
		select {
		case <-q.ended:
		case <-time.After(min(delay, c.op.TTL/2)):
			// poll often enough to see a record before it expires
		case <-ctx.Done():
			return InProgress(c.rule.Lease)
		}

		found, err := q.poll(ctx, c)
		switch {
		case errors.Is(err, driver.ErrUnreadable), errors.Is(err, errChainChanged):
			l.waiters.share(queueID, q, found, err)
		case err != nil: // the store may recover before the wait times out, so keep polling
			c.reset()
		case found.State == driver.Free:
			if ctx.Err() != nil { // the caller has stopped waiting, so roll the claim back
				c.inDoubt = true
				return InProgress(c.rule.Lease)
			}
			return l.decide(context.WithoutCancel(ctx), c, found, nil)
		case found.State != driver.Claimed,
			queueID == c.op.ID && l.firstPart(ctx, found.Token).State == driver.Recorded:
			l.waiters.share(queueID, q, found, nil)
		}
	}
}

// poll tries to claim the key for c. It returns the conflicting entry, or a zero Entry on success.
// The caller must hold q.turn.
func (q *waitQueue) poll(ctx context.Context, c *Claim) (driver.Entry, error) {
	began := time.Now()
	found, err := c.acquire(context.WithoutCancel(ctx))
	if err == nil && found.State != driver.Free {
		c.op.Saw(began)
		q.watched = c.op.Watched
	}
	return found, err
}

// catchUp credits c with the polls that other requests made while c was queued, by advancing
// c.op.Watched to the latest poll. This is safe because requests poll in arrival order, so the
// requests ahead of c were watching the key for all of that time.
//
// outwaited is the result of c.op.Outwaited when c joined the queue. If it is true, c may already
// have missed a record. Later polls cannot make up for that, so catchUp does nothing.
func (q *waitQueue) catchUp(c *Claim, outwaited bool) {
	if !outwaited && q.watched.After(c.op.Watched) {
		c.op.Watched = q.watched
	}
}

// IsAwaited reports whether a duplicate in this process is waiting for the claim's response.
func (c *Claim) IsAwaited() bool {
	w := &c.ledger.waiters
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.queues[c.op.ID] != nil || w.queues[c.op.ID+endQueueSuffix] != nil
}

func (w *waiters) join(id driver.ID) *waitQueue {
	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.queues[id]
	if q == nil {
		q = &waitQueue{turn: make(chan struct{}, 1), ended: make(chan struct{}, 1), decided: make(chan struct{})}
		w.queues[id] = q
	}
	q.length++
	return q
}

func (w *waiters) leave(id driver.ID, q *waitQueue) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q.length--
	if q.length == 0 && w.queues[id] == q {
		delete(w.queues, id)
	}
}

// share publishes a poll result to all requests in q. Later requests start a new queue.
func (w *waiters) share(id driver.ID, q *waitQueue, found driver.Entry, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	q.found = found
	q.err = err
	close(q.decided)
	delete(w.queues, id)
}

// wake triggers an immediate poll for id. It is called when the request that held id finishes in
// this process.
func (w *waiters) wake(id driver.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queues) == 0 {
		return
	}
	for _, queueID := range [...]driver.ID{id, id + endQueueSuffix} {
		if q := w.queues[queueID]; q != nil {
			task.Signal(q.ended, struct{}{})
		}
	}
}
