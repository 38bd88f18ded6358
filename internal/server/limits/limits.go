// Package limits caps the number of concurrent guarded requests, the memory used to buffer their
// bodies (see Reservation), and the memory of all connections and requests (see Account).
package limits

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"idemproxy/internal/budget"
	"idemproxy/internal/metrics"
)

// ErrFull is returned when there is not enough memory to buffer a body.
var ErrFull = errors.New("limits.max_buffered_bytes reached")

// Limits tracks concurrent requests and buffered bytes. Unlike the semaphore in golang.org/x/sync,
// it can be resized. It is safe for concurrent use.
type Limits struct {
	metrics        *metrics.Metrics
	log            *zap.Logger // sampled to one line a minute for each message
	maxClientBytes int64       // limit on clientBytes
	// part of maxClientBytes that clients borrow from the memory for bodies
	sharedBytes int64

	replaying atomic.Int64 // bytes of the replays that are waiting for a reservation

	mu          sync.Mutex
	config      Config
	requests    int       // admitted requests that are not waiting
	waiting     load      // of all waiting requests; see Reservation.BeginWaiting
	duplicates  load      // the part of waiting that waits ForOriginal, and the memory of followers
	reserved    int64     // total bytes reserved
	uploads     int64     // the part of reserved that uploads use; see uploadSize
	queue       list.List // FIFO queue of *waiter
	accounts    []*Account
	clientBytes int64 // total bytes of the accounts

	byBytes, byBuffers ranking // for clientBytes and for reserved
}

// A waiter is a queued request to grow a reservation by n bytes.
type waiter struct {
	n, reserved int64         // bytes requested and bytes already reserved
	decided     chan struct{} // closed when the request is granted or denied
	granted     bool
}

// New returns Limits configured by c. The store may use up to storeMemory bytes of this process.
func New(c Config, storeMemory int64, m *metrics.Metrics, log *zap.Logger) *Limits {
	l := &Limits{metrics: m}
	l.maxClientBytes, l.sharedBytes = budget.Current().Clients(storeMemory, int64(c.MaxBufferedBytes.OrMemoryShare()))
	l.log = zap.New(zapcore.NewSamplerWithOptions(log.Core(), time.Minute, 1, 0))
	l.byBytes.size = func(a *Account) int64 { return a.bytes }
	l.byBuffers.size = func(a *Account) int64 { return a.buffered.Load() }
	m.MaxClientMemory.Set(float64(l.maxClientBytes))
	l.SetConfig(c)
	return l
}

// SetConfig applies new limits. Existing requests and reservations are kept and count against the
// new limits.
func (l *Limits) SetConfig(c Config) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.MaxBufferedBytes = c.MaxBufferedBytes.OrMemoryShare()
	l.metrics.MaxBuffered.Set(float64(c.MaxBufferedBytes))
	l.config = c
	l.grant()
}

// Done frees the slot acquired by Account.Admit.
func (l *Limits) Done() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests--
}

// Reserve returns an empty reservation that belongs to no client; see also Account.Reserve.
func (l *Limits) Reserve() Reservation { return Reservation{limits: l} }

// A Reservation is the memory that one request may use for bodies. It is not safe for concurrent
// use.
type Reservation struct {
	limits  *Limits
	account *Account // nil if disconnecting a client would not free the memory
	bytes   int64
	upload  int64 // the part of bytes that counts toward Limits.uploads
	// following is the part of bytes that counts toward the share of duplicates; see
	// GrowForFollower.
	following int64
}

// A growth is a request to enlarge a reservation.
type growth struct {
	n      int64 // bytes to reserve
	later  int64 // further bytes that must fit as well, but are not reserved yet
	within ceiling
}

// A ceiling says up to which total usage of the buffer a reservation may grow.
type ceiling int

const (
	wholeBuffer  ceiling = iota
	otherHalf            // the uploads, and half of what they leave
	otherQuarter         // the uploads, and a quarter of what they leave
	uploadHalf           // see uploadSize
)

// Grow reserves n more bytes without blocking. It returns false if the bytes are not available or
// if other reservations are queued; but see smallReservation.
func (r *Reservation) Grow(n int64) bool { return r.tryGrow(growth{n: n}) }

// ResizeForStream resizes the reservation for n bytes of a streamed response and reports whether
// it succeeded. It frees memory if the reservation is much larger than n. Because a stream may
// last for hours, the reservation can grow only while at most half of the memory that uploads
// leave is in use.
func (r *Reservation) ResizeForStream(n int64) bool {
	switch {
	case n > r.bytes:
		size := max(n, min(2*r.bytes, n+smallReservation), firstStep)
		return r.acquire(growth{n: size - r.bytes, within: otherHalf})
	case r.bytes > 2*n+firstStep:
		r.shrink(r.bytes - n)
	}
	return true
}

// ResizeForReadAhead is like ResizeForStream, for a response that is read ahead of its client.
// Reading ahead is optional, so it gets half as much memory and never disconnects a stalled client.
func (r *Reservation) ResizeForReadAhead(n int64) bool {
	if n > r.bytes {
		return r.tryGrow(growth{n: n - r.bytes, within: otherQuarter})
	}
	return r.ResizeForStream(n)
}

// smallReservation is the size, in bytes, up to which a reservation has priority. Small
// reservations do not queue and may exceed the limit by an eighth, so large bodies cannot lock them
// out.
const smallReservation = 16 << 10

// staysSmall reports whether r is still small after g, and not the start of an upload. limits.mu
// must be held.
func (r *Reservation) staysSmall(g growth) bool {
	return g.within != uploadHalf && r.bytes+g.n <= min(smallReservation, int64(r.limits.config.MaxBufferedBytes)/64)
}

// tryGrow grows r if total usage then stays within g's ceiling, and reports whether it did.
func (r *Reservation) tryGrow(g growth) bool {
	r.limits.mu.Lock()
	defer r.limits.mu.Unlock()
	jumpsQueue := r.limits.queue.Len() > 0 && !r.staysSmall(g)
	if r.excess(g) > 0 || jumpsQueue {
		return false
	}

	r.limits.reserved += g.n
	r.add(g.n)
	if g.within == uploadHalf && isUpload(r.bytes) {
		r.setUpload(r.bytes)
	}
	return true
}

// excess returns the number of bytes that must be freed before r can grow by g. limits.mu must be
// held.
func (r *Reservation) excess(g growth) int64 {
	l := r.limits
	limit := int64(l.config.MaxBufferedBytes)
	switch hasOtherUploads := l.uploads > r.upload; {
	case g.within == otherHalf:
		limit = l.uploads + l.halfForOthers()
	case g.within == otherQuarter:
		limit = l.uploads + l.halfForOthers()/2
	case g.within == uploadHalf && hasOtherUploads:
		limit = l.bodyLimit(0) / 2
	}

	total := l.reserved + g.n + g.later
	if r.staysSmall(g) {
		return total - limit - limit/8
	}
	return total - min(limit, l.bodyLimit(0))
}

// bodyLimit returns what is left of MaxBufferedBytes after clients have borrowed from it, assuming
// that they grow by n bytes. l.mu must be held.
func (l *Limits) bodyLimit(n int64) int64 {
	limit := int64(l.config.MaxBufferedBytes)
	borrowed := l.clientBytes + n - (l.maxClientBytes - l.sharedBytes)
	return limit - max(0, min(borrowed, l.sharedBytes, limit/4*3))
}

// acquire is like tryGrow, but if disconnecting stalled clients frees enough memory, it does so
// and briefly waits for that memory.
func (r *Reservation) acquire(g growth) bool {
	for attempt := 0; !r.tryGrow(g); attempt++ {
		if attempt == 100 || !r.reclaim(g) {
			return false
		}
		time.Sleep(2 * time.Millisecond)
	}
	return true
}

// reclaim disconnects stalled clients so that r can grow by g, and reports whether that will help.
func (r *Reservation) reclaim(g growth) bool {
	l := r.limits
	minStall := urgentPatience
	l.mu.Lock()
	defer l.mu.Unlock()
	need := r.excess(g)
	if !r.staysSmall(g) {
		minStall = patience
		if first := l.queue.Front(); first != nil { // queued reservations are served first
			need += first.Value.(*waiter).n
		}
	}
	return l.reclaimForBodies(need, minStall)
}

// reclaimForBodies is like Limits.reclaim. If stalled bodies do not free enough, it takes back the
// memory that idle connections have borrowed. l.mu must be held.
func (l *Limits) reclaimForBodies(need int64, minStall time.Duration) bool {
	if l.reclaim(&l.byBuffers, need, minStall) {
		return true
	}
	keep := int64(l.config.MaxBufferedBytes) - l.bodyLimit(0) - need // what clients may still borrow afterward
	return keep >= 0 && l.reclaim(&l.byBytes, l.clientBytes-(l.maxClientBytes-l.sharedBytes)-keep, longPatience)
}

// GrowForReplay is like Grow, but reserves memory for replaying a recorded response of n bytes. It
// caps n at half of the memory limit, so that a response recorded under a higher limit can still be
// replayed.
//
// The response is already in memory, so only a few large replays may wait for stalled clients to be
// disconnected.
func (r *Reservation) GrowForReplay(n int64) bool {
	l := r.limits
	limit := r.limits.maxBuffered()
	n = min(n, limit/2)
	if r.Grow(n) {
		return true
	}
	others := l.replaying.Add(n) - n
	defer l.replaying.Add(-n)
	mayWait := n <= smallReservation || others <= limit/8
	return mayWait && r.acquire(growth{n: n})
}

func (l *Limits) maxBuffered() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(l.config.MaxBufferedBytes)
}

// growBlocking reserves n more bytes, waiting until they are available. It returns ErrFull if ctx
// is done or the deadline passes first, or if the reservation would exceed the limit by itself.
func (r *Reservation) growBlocking(ctx context.Context, deadline time.Time, n int64) error {
	if r.acquire(growth{n: n}) {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	l := r.limits
	w := &waiter{n: n, reserved: r.bytes, decided: make(chan struct{})}
	l.mu.Lock()
	// If the reservation can never fit, fail without waiting, because queued reservations may need
	// the bytes that r holds.
	if w.reserved+n > int64(l.config.MaxBufferedBytes) {
		l.mu.Unlock()
		return ErrFull
	}
	elem := l.queue.PushBack(w)
	l.grant()
	l.mu.Unlock()
	l.await(ctx, elem)
	if !w.granted {
		return ErrFull
	}
	r.add(n)
	return nil
}

// await waits until a queued waiter is decided, or removes it when ctx is done. Meanwhile, the
// first waiter in the queue reclaims memory from clients that stall.
func (l *Limits) await(ctx context.Context, elem *list.Element) {
	w := elem.Value.(*waiter)
	for {
		l.mu.Lock()
		if l.queue.Front() == elem {
			l.grant() // clients may have returned borrowed memory
			l.reclaimForQueue()
		}
		l.mu.Unlock()
		select {
		case <-w.decided:
			return
		case <-time.After(urgentPatience):
		case <-ctx.Done():
			l.mu.Lock()
			l.queue.Remove(elem) // no-op if l.grant has just removed this waiter
			l.grant()            // the removed waiter may have blocked those behind it
			l.mu.Unlock()
			return
		}
	}
}

// reclaimForQueue frees memory for as much of the queue as possible. A long queue is more urgent,
// because its requests use up the client memory and the concurrency limit. l.mu must be held.
func (l *Limits) reclaimForQueue() {
	const longQueue = 32
	minStall := patience
	if l.queue.Len() > longQueue {
		minStall = patience / 4
	}
	excess := l.reserved - l.bodyLimit(0)
	next := l.queue.Front()
	for i := 0; next != nil && i < longQueue; i, next = i+1, next.Next() {
		excess += next.Value.(*waiter).n
		if !l.reclaimForBodies(excess, minStall) {
			return
		}
	}
}

func (r *Reservation) add(n int64) {
	r.bytes += n
	r.limits.metrics.Buffered.Add(float64(n))
	if r.account != nil {
		r.account.buffered.Add(n)
	}
}

// Detach moves r's bytes to a new reservation that can outlive the request.
func (r *Reservation) Detach() Reservation {
	detached := Reservation{limits: r.limits, upload: r.upload}
	r.upload = 0
	detached.add(r.bytes)
	r.add(-r.bytes)
	return detached
}

// Free frees all bytes that r has reserved. The reservation remains usable.
func (r *Reservation) Free() {
	if r.bytes > 0 {
		r.shrink(r.bytes)
	}
	if r.following > 0 {
		r.endFollowing()
	}
}

// shrink frees n bytes.
func (r *Reservation) shrink(n int64) {
	r.limits.mu.Lock()
	defer r.limits.mu.Unlock()
	r.limits.reserved -= n
	r.setUpload(min(r.upload, r.bytes-n))
	r.limits.grant()
	r.add(-n)
}

// grant serves queued waiters in FIFO order until memory runs out and denies those that can never
// fit. l.mu must be held.
func (l *Limits) grant() {
	for elem := l.queue.Front(); elem != nil; elem = l.queue.Front() {
		w := elem.Value.(*waiter)
		possible := w.reserved+w.n <= int64(l.config.MaxBufferedBytes)
		if possible && l.reserved+w.n > l.bodyLimit(0) {
			return
		}
		w.granted = possible
		if possible {
			l.reserved += w.n
		}
		l.queue.Remove(elem)
		close(w.decided)
	}
}
