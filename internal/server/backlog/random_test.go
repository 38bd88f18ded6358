package backlog

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// The rules' timers interleave in more ways than the examples cover. Whatever the order of events,
// the Limiter must not panic, and must give every waiting request its turn.
func TestRandomEvents(t *testing.T) {
	results := []Result{NotSent, Served, Failed, Rejected, Rejected, Rejected}
	pauses := []time.Duration{0, 0, 0, ms, 20 * ms, 100 * ms, 1500 * ms}
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 0))
		learn(t, func(l *learning) {
			for range 300 {
				for range random.IntN(4) {
					l.slots = append(l.slots, l.join(Source{Path: "ab"[:1+random.IntN(2)]}))
				}
				for _, s := range l.slots {
					if s.HasBegun() && s.sent.IsZero() {
						s.Send()
					}
				}
				time.Sleep(pauses[random.IntN(len(pauses))])
				for range min(random.IntN(4), len(l.slots)) {
					i := random.IntN(len(l.slots))
					l.slots[i].Abandon()
					l.slots[i].End(results[random.IntN(len(results))])
					l.slots = slices.Delete(l.slots, i, i+1)
				}
			}
			if n := l.turnsAfter(time.Minute); n != len(l.slots) {
				l.t.Fatalf("seed %d: %d of %d requests have turns, want all", seed, n, len(l.slots))
			}
		})
	}
}
