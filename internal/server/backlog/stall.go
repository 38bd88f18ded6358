package backlog

import "time"

// A store that has stalled grants many claims together, and forwarding them all could overrun the
// service. The first late claim therefore closes the Limiter's window, and starts a drain; see
// drain.go. The other requests release their claims, and return to their positions in the queue.
//
// Waiting with the claims would save two writes. But a crash would then leave unknown outcomes, and
// a request could run long after its client has left.
//
// Keys are not paced if the store is only slow or stalls repeatedly, if only one shard of a Cluster
// stalls, or while a learned limit applies. A stall of more than half of store.timeout can count as
// an outage.

const (
	// stallTail is how long a drain lasts after each late claim, because further ones may follow.
	stallTail = 125 * time.Millisecond
	// A store that has recovered grants most of a stall's claims within one part in recoveryParts
	// of the stall's length.
	recoveryParts = 4
)

// Confirm reports whether the request, which has just got its claim, still has its turn. If the
// window has closed in the meantime, the request returns to the queue, and must release its claim.
// That happens at most once, so that a slow store gets at most two further writes for each key.
//
// stall is how long the store has delayed the request if the claim was late, and otherwise 0.
func (s *Slot) Confirm(stall time.Duration) (hasTurn bool) {
	l := s.limiter
	q := s.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if stall > 0 && l.limit.Size == 0 { // a learned limit already has the window
		l.noteStall(stall)
	}
	if q.window.running <= q.window.size || !l.appliesTo(s) || s.keepsTurn {
		return true
	}

	if began := time.Now().Add(-stall); began.Before(s.since) { // a read before Join has stalled
		s.since = began
	}
	s.keepsTurn = true
	s.window = nil
	q.window.running--
	q.add(&s.Turn)
	return false
}

// SkipDrain begins the turn of a request that can't wait, and reports whether it has done so. It
// does nothing while a learned limit applies, because the service would reject the request.
func (s *Slot) SkipDrain() bool {
	s.queue.mu.Lock()
	defer s.queue.mu.Unlock()
	if s.limiter.limit.Size > 0 {
		return false
	}
	s.keepsTurn = true
	if s.window == nil {
		s.queue.beginTurn(&s.Turn)
	}
	return true
}

// noteStall closes the window after the store has delayed a claim by d. The waits of a drain are
// limited by the longest stall, not by the sum, or frequent stalls would stop the service.
func (l *Limiter) noteStall(d time.Duration) {
	now := time.Now()
	switch {
	case now.Add(-d).After(l.resumed): // a new stall
		recovery := max(stallTail, d/recoveryParts)
		l.resumed = now
		l.recoveryEnd = now.Add(recovery)
		l.queue.window.size = l.sent + 1
		time.AfterFunc(recovery, func() { l.endDrainIfSlow(now) })
	case l.isDraining():
	case now.Before(l.recoveryEnd): // the drain has ended between two batches of claims
		l.queue.window.size = l.sent + 1
	default:
		return
	}
	l.stallEnd = now.Add(stallTail)

	// The claims return in any order, so none is overdue until the oldest has had time to return.
	if end := now.Add(drainFactor * (d + stallTail)); end.After(l.drainEnd) {
		l.drainEnd = end
	}
	l.schedule(0, l.drain)
}

// endDrainIfSlow ends the drain that began at resumed, if most claims have still not been granted.
// The store has then only become slow. Holding keys back would prevent no burst, but cause one when
// the store catches up, and releasing its claims would double its load.
func (l *Limiter) endDrainIfSlow(resumed time.Time) {
	q := l.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	pending := q.window.running - l.sent
	if l.resumed.Equal(resumed) && l.limit.Size == 0 && pending > len(q.waiting) {
		l.timer = nil // cancels the drain's next step
		l.setLimit(0)
		q.advance()
	}
}
