// Package limits caps the number of concurrent guarded requests and the memory used to buffer their
// bodies.
package limits

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"

	"idemproxy/internal/metrics"
)

// ErrFull is returned when there is not enough memory to buffer a body.
var ErrFull = errors.New("limits.max_buffered_bytes reached")

// Limits tracks concurrent requests and buffered bytes. Unlike the semaphore in golang.org/x/sync,
// it can be resized. It is safe for concurrent use.
type Limits struct {
	metrics *metrics.Metrics

	mu           sync.Mutex
	config       Config
	requests     int       // admitted requests that are not waiting
	waiting      int       // requests that are currently waiting; see Reservation.BeginWaiting
	waitingBytes int64     // reserved bytes that belong to waiting requests
	lookahead    int64     // bytes reserved through ReserveLookahead
	denied       time.Time // when ReserveLookahead last failed
	reserved     int64     // total bytes reserved
	queue        list.List // FIFO queue of *waiter
}

// A waiter is a queued request to grow a reservation by n bytes.
type waiter struct {
	n, held int64         // bytes requested and bytes already reserved
	decided chan struct{} // closed when the request is granted or denied
	granted bool
}

// New returns Limits configured by c.
func New(c Config, m *metrics.Metrics) *Limits {
	l := &Limits{metrics: m}
	l.SetConfig(c)
	return l
}

// SetConfig applies new limits. Existing requests and reservations are kept and count against the
// new limits.
func (l *Limits) SetConfig(c Config) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.MaxBufferedBytes = c.MaxBufferedBytes.OrMemoryShare()
	l.metrics.MaxBuffered(int64(c.MaxBufferedBytes))
	l.config = c
	l.grant()
}

// Admit reports whether another concurrent request is allowed. If it returns true, the caller must
// call Done when the request finishes.
func (l *Limits) Admit() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.config.MaxConcurrent > 0 && l.requests >= l.config.MaxConcurrent {
		return false
	}
	l.requests++
	return true
}

// Done releases the slot acquired by Admit.
func (l *Limits) Done() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests--
}

// Reserve returns an empty reservation for the bodies of one request.
func (l *Limits) Reserve() Reservation { return Reservation{limits: l} }

// A Reservation is the memory that one request may use for bodies. It is not safe for concurrent
// use.
type Reservation struct {
	limits *Limits
	bytes  int64
}

// Grow reserves n more bytes without blocking. It returns false if the bytes are not available or
// if other reservations are queued.
func (r *Reservation) Grow(n int64) bool { return r.growWithin(1, n) }

// HoldForStream resizes the reservation to hold n bytes of a streamed response and reports whether
// it succeeded. It releases memory if the reservation is much larger than n. Because a stream may
// last for hours, the reservation can grow only while total usage stays within half of the limit.
func (r *Reservation) HoldForStream(n int64) bool {
	switch {
	case n > r.bytes:
		return r.growWithin(2, max(n, 2*r.bytes, firstStep)-r.bytes)
	case r.bytes > 2*n+firstStep:
		r.shrink(r.bytes - n)
	}
	return true
}

// growWithin reserves n more bytes if doing so keeps total usage within 1/divisor of the limit.
func (r *Reservation) growWithin(divisor, n int64) bool {
	r.limits.mu.Lock()
	defer r.limits.mu.Unlock()
	if r.limits.queue.Len() > 0 || r.limits.reserved+n > int64(r.limits.config.MaxBufferedBytes)/divisor {
		return false
	}
	r.limits.reserved += n
	r.add(n)
	return true
}

// GrowForReplay is like Grow, but reserves memory for replaying a recorded response of n bytes. It
// caps n at half of the memory limit, so that a response recorded under a higher limit can still be
// replayed.
func (r *Reservation) GrowForReplay(n int64) bool {
	r.limits.mu.Lock()
	half := int64(r.limits.config.MaxBufferedBytes) / 2
	r.limits.mu.Unlock()
	return r.Grow(min(n, half))
}

// growBlocking reserves n more bytes, waiting until they are available. It returns ErrFull if ctx
// is done or the deadline passes first, or if the reservation would exceed the limit by itself.
func (r *Reservation) growBlocking(ctx context.Context, deadline time.Time, n int64) error {
	if r.Grow(n) {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	l := r.limits
	w := &waiter{n: n, held: r.bytes, decided: make(chan struct{})}
	l.mu.Lock()
	// If the reservation can never fit, fail without waiting, because queued reservations may need
	// the bytes that r holds.
	if w.held+n > int64(l.config.MaxBufferedBytes) {
		l.mu.Unlock()
		return ErrFull
	}
	elem := l.queue.PushBack(w)
	l.grant()
	l.mu.Unlock()
	select {
	case <-w.decided:
	case <-ctx.Done():
		l.mu.Lock()
		l.queue.Remove(elem) // no-op if l.grant has just removed this waiter
		l.grant()            // the removed waiter may have blocked those behind it
		l.mu.Unlock()
	}
	if !w.granted {
		return ErrFull
	}
	r.add(n)
	return nil
}

func (r *Reservation) add(n int64) {
	r.bytes += n
	r.limits.metrics.Buffered(n)
}

// Release frees all bytes that r has reserved. The reservation remains usable.
func (r *Reservation) Release() {
	if r.bytes > 0 {
		r.shrink(r.bytes)
	}
}

// shrink releases n bytes.
func (r *Reservation) shrink(n int64) {
	r.limits.mu.Lock()
	defer r.limits.mu.Unlock()
	r.limits.reserved -= n
	r.limits.grant()
	r.add(-n)
}

// fits reports whether n more bytes are available. l.mu must be held.
func (l *Limits) fits(n int64) bool { return l.reserved+n <= int64(l.config.MaxBufferedBytes) }

// grant serves queued waiters in FIFO order until memory runs out and denies those that can never
// fit. l.mu must be held.
func (l *Limits) grant() {
	for elem := l.queue.Front(); elem != nil; elem = l.queue.Front() {
		w := elem.Value.(*waiter)
		possible := w.held+w.n <= int64(l.config.MaxBufferedBytes)
		if possible && !l.fits(w.n) {
			return
		}
		if w.granted = possible; possible {
			l.reserved += w.n
		}
		l.queue.Remove(elem)
		close(w.decided)
	}
}

// BeginWaiting marks an admitted request as waiting for another request's response or for the
// upstream. The caller must call the returned function when the wait is over.
//
// Waiting requests do not count against MaxConcurrent but have separate limits: at most
// MaxConcurrent requests may wait, and their bodies may use at most half of the memory. If either
// limit is reached, BeginWaiting returns nil.
func (r *Reservation) BeginWaiting() (end func()) {
	l, bytes := r.limits, r.bytes
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.config.MaxConcurrent > 0 && l.waiting >= l.config.MaxConcurrent || l.waitingBytes+bytes > int64(l.config.MaxBufferedBytes)/2 {
		return nil
	}
	l.requests--
	l.waiting++
	l.waitingBytes += bytes
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		// The request count may briefly exceed MaxConcurrent here. That is acceptable because most
		// requests finish right after waiting, and only one request per key is executed.
		l.requests++
		l.waiting--
		l.waitingBytes -= bytes
	}
}

// ReserveLookahead reserves n bytes for a request body that must be read before the request can be
// routed. It reports whether the bytes were available.
//
// Such requests may turn out to be unguarded, so together they get at most a quarter of the memory.
// A request may exceed that share only if no other request holds lookahead memory. The cap leaves
// memory for streamed responses; see HoldForStream.
func (l *Limits) ReserveLookahead(n int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queue.Len() > 0 || !l.fits(n) || l.lookahead > 0 && l.lookahead+n > int64(l.config.MaxBufferedBytes)/4 {
		l.denied = time.Now()
		return false
	}
	l.lookahead += n
	l.reserved += n
	l.metrics.Buffered(n)
	return true
}

// ReleaseLookahead frees n bytes that were reserved with ReserveLookahead.
func (l *Limits) ReleaseLookahead(n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lookahead -= n
	l.reserved -= n
	l.metrics.Buffered(-n)
	l.grant()
}

// LookaheadContended reports whether lookahead memory (see ReserveLookahead) is scarce. That is the
// case if more than an eighth of the memory limit is used for lookahead, or if ReserveLookahead
// failed within the given period.
func (l *Limits) LookaheadContended(period time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lookahead > int64(l.config.MaxBufferedBytes)/8 || time.Since(l.denied) < period
}
