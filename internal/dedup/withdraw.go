package dedup

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	maxWithdrawals = 1 << 16 // at a time, of 300 bytes each
	maxWithdrawers = 8
	// withdrawalTime is how late a claim may reach the store, and still be withdrawn.
	withdrawalTime = time.Minute
	// maxWithdrawalPause is below the default lease: a late claim is gone before it looks like an unknown outcome.
	maxWithdrawalPause = 16 * time.Second
)

// withdrawals are claims in doubt: the store may have taken them although no reply came, or may
// still take them. A store that hung applies what it was sent when it goes on, and a network may
// deliver a claim long after its sender gave up. Then nobody would execute the key until its TTL
// ends. So each is released until the store replies, and again after pauses of 1, 2, 4 … seconds.
// While more than half of the room is used, each is released only twice.
type withdrawals struct {
	most    int // maxWithdrawals
	mu      sync.Mutex
	queue   []withdrawal
	count   int // of all, also of those that are not in the queue just now
	workers int
}

type withdrawal struct {
	id    ID
	token Token
	age   time.Duration // the sum of its pauses
}

// withdraw releases a claim in doubt in the background. It reports whether there is room for it.
func (l *Ledger) withdraw(id ID, token Token) bool {
	w := &l.withdrawals
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count == w.most {
		return false
	}
	w.count++
	l.ending.Store(token, nil)
	l.enqueue(withdrawal{id: id, token: token})
	return true
}

// enqueue needs withdrawals.mu.
func (l *Ledger) enqueue(next withdrawal) {
	w := &l.withdrawals
	w.queue = append(w.queue, next)
	if w.workers < maxWithdrawers {
		w.workers++
		go l.releaseQueue()
	}
}

// releaseQueue releases claims until the queue is empty.
func (l *Ledger) releaseQueue() {
	w := &l.withdrawals
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) > 0 {
		next := w.queue[0]
		w.queue = w.queue[1:]
		w.mu.Unlock()
		_, _, err := l.store.Swap(context.Background(), next.id, Version{next.token, Claimed}, Entry{})
		failed := err != nil && !errors.Is(err, ErrClosed) && !errors.Is(err, ErrUnreadable)
		if failed {
			time.Sleep(100 * time.Millisecond) // the others would fail too
		}
		if err == nil {
			l.waiting.wake(next.id)
		}
		if !failed && next.age > 0 { // not earlier: a request may have seen the claim just before its release
			l.ending.Delete(next.token)
		}
		w.mu.Lock()
		switch {
		case failed:
			l.enqueue(next)
		case next.age == 0, next.age < withdrawalTime && w.count <= w.most/2:
			pause := min(next.age+time.Second, maxWithdrawalPause)
			next.age += pause
			time.AfterFunc(pause, func() {
				w.mu.Lock()
				defer w.mu.Unlock()
				l.enqueue(next)
			})
		default:
			w.count--
		}
	}
	w.workers--
	w.queue = nil
}
