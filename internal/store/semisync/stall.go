package semisync

import (
	"cmp"
	"time"
)

// maxGap is the most that the time between two of a master's answers adds to a stall. Waiting
// changes ask more often than that, so a longer gap means that the master was down. That time must
// not use up Patience, because a replica may have been promoted meanwhile.
const maxGap = 5 * MaxLag

// A stall measures how long changes have waited for replicas that are behind, across short
// recoveries.
type stall struct {
	length    time.Duration
	began     time.Time // zero unless an awaited replica is behind
	countedAt time.Time // when length was last updated
	ended     time.Time
	// successor is the address of the replica that has been promoted, or "".
	successor string
}

// active reports whether an awaited replica is behind.
func (s *stall) active() bool { return !s.began.IsZero() }

// limit returns how long the stall may last.
func (s *stall) limit() time.Duration {
	if s.successor != "" {
		return SwitchTime
	}
	return Patience
}

// extend notes that a replica is behind, and returns the length of the stall.
func (s *stall) extend() time.Duration {
	switch {
	case s.successor != "": // changes fail now, so the gaps between them count too
		s.length += time.Since(s.countedAt)
	case s.active():
		s.length += min(time.Since(s.countedAt), maxGap)
	case time.Since(s.ended) >= memory:
		s.length = 0
	}
	s.countedAt = time.Now()
	s.began = cmp.Or(s.began, s.countedAt)
	return s.length
}

// end notes that the awaited replicas have acknowledged a change.
func (s *stall) end(prompt bool) {
	switch {
	case s.active():
		*s = stall{length: s.extend(), ended: time.Now()}
	case prompt && time.Since(s.ended) >= calmTime:
		s.length = 0
	}
}
