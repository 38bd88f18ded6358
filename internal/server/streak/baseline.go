package streak

import (
	"cmp"
	"time"
)

const (
	maxSuccesses = 256 // the number of successes that a baseline averages
	minSuccesses = 3   // fewer don't make a baseline
)

// A baseline describes the usual traffic. It holds moving averages over the latest successes. A new
// instance with fewer than minSuccesses has none, so a streak there spares every waiting key.
type baseline struct {
	successes int // at most maxSuccesses
	latest    time.Time

	errors          float64 // the 500s between two successes
	gap, squaredGap float64 // the seconds between two successes
	longestGap      float64 // in seconds; it fades like the averages
	seconds         float64 // that a success takes
}

// add notes the success of a request that was sent at the given time, after a number of 500s.
func (b *baseline) add(sent time.Time, errors int) {
	now := time.Now()
	elapsed := now.Sub(cmp.Or(b.latest, now)).Seconds()
	b.latest = now

	// A long gap counts only when it recurs. Otherwise, one lull, such as a night, would outweigh
	// thousands of successes, and hide the next outage. The longest recent silence would not do
	// either, because a visitor who sends successes and then 500s could get the keys of other
	// clients rejected.
	gap := min(elapsed, b.longestGap)
	b.longestGap = max(elapsed, b.longestGap*(1-1.0/maxSuccesses))

	b.successes = min(b.successes+1, maxSuccesses)
	n := float64(b.successes)
	b.errors += (float64(errors) - b.errors) / n
	b.gap += (gap - b.gap) / n
	b.squaredGap += (gap*gap - b.squaredGap) / n
	b.seconds += (now.Sub(sent).Seconds() - b.seconds) / n
}

func (b *baseline) duration() time.Duration { return time.Duration(b.seconds * float64(time.Second)) }

// hadChances reports whether d is enough time for the usual traffic to succeed many times.
func (b *baseline) hadChances(d time.Duration) bool {
	if b.successes < minSuccesses || b.gap == 0 {
		return false
	}
	// This is the mean wait from a random moment. Unlike the mean gap, it is long if the successes
	// come in bursts.
	wait := b.squaredGap / (2 * b.gap)
	return d.Seconds() >= waitsBeforeRejection*wait
}
