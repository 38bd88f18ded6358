// Package limits bounds what guarded requests take of this process at once: their number, and
// the memory of their bodies.
package limits

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"

	"idemproxy/internal/metrics"
)

// driver.ErrFull says that a body found no room in memory.
var ErrFull = errors.New("no room in limits.max_buffered_bytes")

// Limits counts what is in use. Unlike semaphores of golang.org/x/sync it can change its size.
type Limits struct {
	metrics *metrics.Metrics

	mu           sync.Mutex
	config       Config
	requests     int       // being served
	waiting      int       // for the response to another request
	waitingBytes int64     // of reserved, those of waiting requests
	lookahead    int64     // the part of reserved that ReserveLookahead holds
	denied       time.Time // when ReserveLookahead last failed
	reserved     int64     // bytes
	queue        list.List // of *growth, in the order in which they asked
}

// A growth is a reservation that asks for n more bytes than it has.
type growth struct {
	n, has  int64
	decided chan struct{} // closed when it got them, or never will
	granted bool
}

// New makes Limits.
func New(c Config, m *metrics.Metrics) *Limits {
	l := &Limits{metrics: m}
	l.SetConfig(c)
	return l
}

// SetConfig puts other limits in force. What is in use stays so, and counts.
func (l *Limits) SetConfig(c Config) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.MaxBufferedBytes = c.MaxBufferedBytes.OrMemoryShare()
	l.metrics.MaxBuffered(int64(c.MaxBufferedBytes))
	l.config = c
	l.grant()
}

// Admit admits a request, until End is called.
func (l *Limits) Admit() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.config.MaxConcurrent > 0 && l.requests >= l.config.MaxConcurrent {
		return false
	}
	l.requests++
	return true
}

// Done ends a request that Begin admitted.
func (l *Limits) Done() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests--
}

// Reserve returns a reservation for the bodies of one request. It has no bytes yet.
func (l *Limits) Reserve() Reservation { return Reservation{limits: l} }

// A Reservation is the memory that one request may use for bodies.
type Reservation struct {
	limits *Limits
	bytes  int64
}

// Grow reserves n more bytes if they are free now, and nobody has asked before.
func (r *Reservation) Grow(n int64) bool { return r.growWithin(1, n) }

// HoldForStream makes the reservation large enough for n bytes of a response that may last for hours, and
// gives back what is far too much. It leaves half of all to others.
func (r *Reservation) HoldForStream(n int64) bool {
	switch {
	case n > r.bytes:
		return r.growWithin(2, max(n, 2*r.bytes, firstStep)-r.bytes)
	case r.bytes > 2*n+firstStep:
		r.shrink(r.bytes - n)
	}
	return true
}

// growWithin reserves n more bytes, if all reservations then fit into the limit divided by this.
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

// GrowForReplay is Grow for a recorded response. It reserves at most half of all: the response may
// be larger than what this replica would record now.
func (r *Reservation) GrowForReplay(n int64) bool {
	r.limits.mu.Lock()
	half := int64(r.limits.config.MaxBufferedBytes) / 2
	r.limits.mu.Unlock()
	return r.Grow(min(n, half))
}

// growLater reserves n more bytes as soon as they are free. It returns driver.ErrFull when ctx ends or the
// deadline comes before, or when the limit is too low for them.
func (r *Reservation) growLater(ctx context.Context, deadline time.Time, n int64) error {
	if r.Grow(n) {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	l := r.limits
	g := &growth{n: n, has: r.bytes, decided: make(chan struct{})}
	l.mu.Lock()
	if g.has+n > int64(l.config.MaxBufferedBytes) { // may be what others wait for
		l.mu.Unlock()
		return ErrFull
	}
	place := l.queue.PushBack(g)
	l.grant()
	l.mu.Unlock()
	select {
	case <-g.decided:
	case <-ctx.Done():
		l.mu.Lock()
		l.queue.Remove(place) // does nothing if it was decided just now
		l.grant()             // it may have been in the way of others
		l.mu.Unlock()
	}
	if !g.granted {
		return ErrFull
	}
	r.add(n)
	return nil
}

func (r *Reservation) add(n int64) {
	r.bytes += n
	r.limits.metrics.Buffered(n)
}

// Release gives all bytes back. The reservation can grow again.
func (r *Reservation) Release() {
	if r.bytes > 0 {
		r.shrink(r.bytes)
	}
}

// shrink gives n bytes back.
func (r *Reservation) shrink(n int64) {
	r.limits.mu.Lock()
	defer r.limits.mu.Unlock()
	r.limits.reserved -= n
	r.limits.grant()
	r.add(-n)
}

// fits reports whether n more bytes are free.
func (l *Limits) fits(n int64) bool { return l.reserved+n <= int64(l.config.MaxBufferedBytes) }

// grant decides about those who wait for bytes, in their order, as far as there are any.
func (l *Limits) grant() {
	for place := l.queue.Front(); place != nil; place = l.queue.Front() {
		g := place.Value.(*growth)
		possible := g.has+g.n <= int64(l.config.MaxBufferedBytes)
		if possible && !l.fits(g.n) {
			return
		}
		if g.granted = possible; possible {
			l.reserved += g.n
		}
		l.queue.Remove(place)
		close(g.decided)
	}
}

// BeginWaiting lets a request wait for another request's response or for the upstream, until end is
// called. Meanwhile it leaves its place to others. As many requests may wait as may be served, and their
// bodies may take half of the memory. Where there is no room, end is nil.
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
		// It counts again even if that is too many: most of those that waited end at once, and only one
		// of a key executes.
		l.requests++
		l.waiting--
		l.waitingBytes -= bytes
	}
}
