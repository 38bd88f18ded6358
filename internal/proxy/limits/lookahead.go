package limits

import "time"

// ReserveLookahead reserves n bytes for a body that is read before its route is known, and reports whether
// they were available. Such requests may turn out to be unguarded, so together they get at most a quarter of
// the memory, unless a single one needs more. That leaves memory for streams; see HoldForStream.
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

// ReleaseLookahead returns n bytes that ReserveLookahead reserved.
func (l *Limits) ReleaseLookahead(n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lookahead -= n
	l.reserved -= n
	l.metrics.Buffered(-n)
	l.grant()
}

// LookaheadContended reports whether lookahead memory is needed elsewhere: it exceeds an eighth of the limit,
// or ReserveLookahead failed within the given period.
func (l *Limits) LookaheadContended(period time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lookahead > int64(l.config.MaxBufferedBytes)/8 || time.Since(l.denied) < period
}
