package backlog

import "time"

// A limit that is given up leaves a queue behind, which would overrun even a healthy service if it
// were released at once. The Limiter therefore drains the queue before the limit ends. The window
// returns to the limit, and widens only as far as it must for the longest wait to keep shrinking.
//
// Widening the window exponentially would overrun the service. Never widening it would starve a
// service that calls itself through the proxy, because its calls wait in the same queue.

// drainFactor is the longest duration of a drain, as a multiple of the longest wait at its start.
// A factor of 8 raises the service's load by about 1/8. A smaller factor overruns a busy service.
const drainFactor = 8

// giveUp drains the queue, ends the limit, and then ignores rejections for the duration truce.
func (l *Limiter) giveUp(truce time.Duration) {
	l.draining = true
	l.hold = 0
	l.queue.window.size = l.limit.Size
	// In reverse order, the oldest requests would all become overdue, and widen the window too far.
	l.queue.newestFirstEnd = time.Time{}
	l.schedule(0, func() { l.drain(l.queue.longestWait(), truce) })
}

// drain widens the window for each request that has waited for maxWait, and repeats with a shorter
// maxWait until the queue is empty.
func (l *Limiter) drain(maxWait, truce time.Duration) {
	q, now := l.queue, time.Now()
	for len(q.waiting) > 0 && q.longestWait() >= maxWait {
		q.window.size++
		q.beginTurn(q.waiting[0])
	}
	if len(q.waiting) == 0 {
		l.draining = false
		l.truceEnd = now.Add(truce)
		l.endLimit()
		return
	}

	// Waits that have shrunk ahead of time must not grow again, or a harmful limit would linger.
	wait := q.longestWait()
	maxWait = min(maxWait, wait+openingTime)
	l.schedule(maxWait-wait, func() { l.drain(maxWait-time.Since(now)/drainFactor, truce) })
}

// slowDrain handles a rejection during a drain. Above the level, the drain itself may have filled
// the service, so the request doesn't pass its turn on to the next, which would be rejected too.
// The window stays open up to the level, because a service that calls itself recovers only once
// the queue is gone.
func (l *Limiter) slowDrain(s *Slot) {
	if w := l.queue.window; s.others > l.level && w.size > l.limit.Size {
		w.size--
	}
}
