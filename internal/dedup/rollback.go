package dedup

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"idemproxy/internal/store/driver"
)

const (
	maxRollbacks = 1 << 16 // each pending rollback uses about 300 bytes
	// The worker pool grows beyond baseRollbackWorkers only while there is a backlog and the store is
	// responding. This lets it keep up with a slow store without flooding one that is down.
	baseRollbackWorkers = 8
	maxRollbackWorkers  = 32 // more would crowd out the requests that wait for Redis replicas
	// rollbackPeriod is the longest that a claim can be delayed on its way to the store and still
	// be rolled back.
	rollbackPeriod = time.Minute
	// firstRollbackDelay is the interval between a rollback's first release and its first repeat.
	firstRollbackDelay = time.Second
	// maxRollbackDelay is the longest interval between rollback attempts. It is shorter than the
	// default lease, so that a late claim is removed before it turns into an unknown outcome.
	maxRollbackDelay = 16 * time.Second
)

// rollbacks tracks claims that may exist in the store even though their requests were never
// forwarded. Unless these claims are rolled back, they turn into unknown outcomes.
//
// A claim can reach the store long after its sender has timed out, for example when a hung store
// resumes and applies its backlog. The release of each claim is therefore retried until the store
// replies, and then repeated after 1, 2, 4, ... seconds until rollbackPeriod has passed. To make
// room for new rollbacks, each release is repeated only once while count exceeds half of capacity.
type rollbacks struct {
	capacity    int
	unconfirmed atomic.Int64 // number of rollbacks whose release has not yet been repeated; see attemptRollback

	mu sync.Mutex
	// An unconfirmed rollback may be blocking its key, whereas later repeats are only a precaution.
	// Workers therefore empty the urgent queue first.
	urgent, repeats []rollback
	count           int // number of rollbacks that are queued, running, or delayed
	workers         int
}

type rollback struct {
	id      driver.ID
	token   driver.Token
	restore driver.Entry  // replaces the claim; a zero Entry frees the key
	age     time.Duration // sum of the delays so far
}

// AwaitRollbacks waits until all claims for requests that were never forwarded have been rolled
// back, or until ctx is done. It returns the number of rollbacks still pending.
func (l *Ledger) AwaitRollbacks(ctx context.Context) int64 {
	for l.rollbacks.unconfirmed.Load() > 0 && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	return l.rollbacks.unconfirmed.Load()
}

// rollBack releases a claim in the background. If too many rollbacks are pending, it does nothing,
// and a claim that reached the store turns into an unknown outcome.
func (l *Ledger) rollBack(id driver.ID, token driver.Token, restore driver.Entry) {
	r := &l.rollbacks
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.count == r.capacity {
		return
	}
	r.count++
	r.unconfirmed.Add(1)
	l.ending.Store(token, nil)
	l.enqueue(rollback{id: id, token: token, restore: restore})
}

// enqueue schedules a rollback. The caller must hold rollbacks.mu.
func (l *Ledger) enqueue(next rollback) {
	r := &l.rollbacks
	if next.age <= firstRollbackDelay {
		r.urgent = append(r.urgent, next)
	} else {
		r.repeats = append(r.repeats, next)
	}
	l.addRollbackWorker(baseRollbackWorkers)
}

// addRollbackWorker starts a worker if fewer than limit are running. The caller must hold rollbacks.mu.
func (l *Ledger) addRollbackWorker(limit int) {
	if r := &l.rollbacks; r.workers < limit {
		r.workers++
		go l.runRollbacks()
	}
}

// runRollbacks releases claims until both queues are empty, or until fewer workers are needed.
func (l *Ledger) runRollbacks() {
	r := &l.rollbacks
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.urgent)+len(r.repeats) > 0 {
		queue := &r.urgent
		if len(r.urgent) == 0 {
			queue = &r.repeats
		}
		next := (*queue)[0]
		*queue = (*queue)[1:]
		r.mu.Unlock()
		ok := l.attemptRollback(next)
		r.mu.Lock()
		switch {
		case !ok:
			l.enqueue(next)
		case next.age == 0, next.age < rollbackPeriod && r.count <= r.capacity/2:
			delay := min(next.age+firstRollbackDelay, maxRollbackDelay)
			next.age += delay
			time.AfterFunc(delay, func() {
				r.mu.Lock()
				defer r.mu.Unlock()
				l.enqueue(next)
			})
		default:
			r.count--
		}
		if ok && len(r.urgent) > 0 {
			l.addRollbackWorker(maxRollbackWorkers)
		} else if r.workers > baseRollbackWorkers {
			r.workers--
			return // the other workers empty the queues
		}
	}
	r.workers--
	r.urgent, r.repeats = nil, nil
}

// attemptRollback makes one attempt to release a claim. It returns false if the attempt must be
// retried.
func (l *Ledger) attemptRollback(r rollback) bool {
	_, _, err := l.store.Swap(context.Background(), r.id, driver.Version{Token: r.token, State: driver.Claimed}, r.restore)
	if err != nil && !errors.Is(err, driver.ErrClosed) && !errors.Is(err, driver.ErrUnreadable) {
		time.Sleep(100 * time.Millisecond) // back off, because an immediate retry would probably fail too
		return false
	}
	l.waiters.wake(r.id)
	// A rollback is confirmed only after the release has been repeated. The first release may reach
	// the store before the claim does, and a concurrent request may have read the claim just before
	// it was released.
	if r.age > 0 {
		if _, pending := l.ending.LoadAndDelete(r.token); pending {
			l.rollbacks.unconfirmed.Add(-1)
		}
	}
	return true
}
