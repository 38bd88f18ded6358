package limits

import (
	"sync/atomic"
	"time"
)

// epoch is long enough ago for clock to be positive, even under a test's fake time.
var epoch = time.Now().Add(-100 * 365 * 24 * time.Hour)

func clock() time.Duration { return time.Since(epoch) }

// stallProgress is the number of bytes that a client must transfer to end a stall.
const stallProgress = 16 << 10

// A Stall measures the time spent waiting for a client since it last made progress. Calls to Begin
// and End must alternate. The zero value is ready to use.
type Stall struct {
	since    atomic.Int64 // start of the current wait, minus the earlier waits; 0 if not waiting
	progress atomic.Int64 // all bytes transferred, in units of stallProgress
	exempt   atomic.Bool
	waited   time.Duration
	moved    int
}

// Begin marks the start of a wait.
func (s *Stall) Begin() { s.since.Store(int64(clock() - s.waited)) }

// End marks the end of a wait in which n bytes were transferred.
func (s *Stall) End(n int) {
	s.waited = clock() - time.Duration(s.since.Swap(0))
	s.moved += n
	if s.moved >= stallProgress {
		s.progress.Add(int64(s.moved / stallProgress))
		s.waited, s.moved = 0, 0
	}
}

// Reset ends any wait, and forgets the earlier ones.
func (s *Stall) Reset() {
	s.since.Store(0)
	s.waited, s.moved = 0, 0
}

// Exempt means that an unguarded request may wait indefinitely from now on, as is normal for the
// request body of a bidirectional stream. It is safe to call concurrently with the other methods.
func (s *Stall) Exempt() { s.exempt.Store(true) }

func (s *Stall) duration(now time.Duration) time.Duration {
	if since := s.since.Load(); since != 0 {
		return now - time.Duration(since)
	}
	return 0
}

// overdue is like duration, less a second for every stallProgress bytes that have been transferred.
// Browsers, media players, and proxies read megabytes quickly and then stop for a while.
func (s *Stall) overdue(now time.Duration) time.Duration {
	if s.exempt.Load() {
		return 0
	}
	return s.duration(now) - time.Duration(s.progress.Load())*time.Second
}
