package semisync

import "time"

// A stall measures how long changes have waited for replicas that are behind, across short
// recoveries.
type stall struct {
	began   time.Time // zero unless an awaited replica is behind
	ended   time.Time
	earlier time.Duration // spent before the latest recovery
	// successor is the address of the replica that has been promoted, or "".
	successor string
}

// limit returns how long the stall may last.
func (s *stall) limit() time.Duration {
	if s.successor != "" {
		return SwitchTime
	}
	return Patience
}

// extend notes that a replica is behind, and returns the length of the stall.
func (s *stall) extend() time.Duration {
	if s.began.IsZero() {
		s.began = time.Now()
		if time.Since(s.ended) >= memory {
			s.earlier = 0
		}
	}
	return s.earlier + time.Since(s.began)
}

// end notes that the awaited replicas have acknowledged a change.
func (s *stall) end(prompt bool) {
	switch {
	case !s.began.IsZero():
		s.earlier += time.Since(s.began)
		s.began = time.Time{}
		s.ended = time.Now()
		s.successor = ""
	case prompt && time.Since(s.ended) >= calmTime:
		s.earlier = 0
	}
}
