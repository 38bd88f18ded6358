package backlog

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"
)

// A visitor alternates between a request that is rejected and one that is slow, and looks like
// many clients. That sets a false limit, and fills its window. The honest load is 40% of the
// capacity, and loses less than one in a thousand without a Limiter.
func TestFalseLimitDoesNotOverrunService(t *testing.T) {
	const seeds = 10
	for name, c := range map[string]struct {
		rate         int
		slow, length time.Duration
		maxLost      int64 // of about 375 for each seed
	}{
		"steady":         {rate: 6, slow: 3 * sec, length: 12 * sec, maxLost: 1},
		"frequent":       {rate: 20, slow: 3 * sec, length: 12 * sec, maxLost: 1},
		"none is slow":   {rate: 6, length: 12 * sec, maxLost: 1},
		"stops early":    {rate: 6, slow: 3 * sec, length: 4 * sec, maxLost: 3},
		"clients resend": {rate: 6, slow: 10 * sec, length: 12 * sec, maxLost: 20},
	} {
		var lost atomic.Int64
		for seed := range uint64(seeds) {
			runSite(t, 16, func(s *site) {
				s.clients.Go(func() {
					time.Sleep(3 * sec)
					s.load(c.rate/2, c.length, func() {
						s.clients.Go(func() { s.call(10*sec, serveIn(c.slow)) })
						time.Sleep(sec / time.Duration(c.rate))
						s.call(10*sec, func() Result { return Rejected })
					})
				})

				random := rand.New(rand.NewPCG(seed, 0))
				for end := time.Now().Add(15 * sec); time.Now().Before(end); {
					handler := s.pooled(serveIn(200*ms + time.Duration(random.Int64N(int64(100*ms)))))
					s.clients.Go(func() {
						r := NotSent
						for r == NotSent {
							r = s.call(5*sec, handler)
						}
						if r != Served {
							lost.Add(1)
						}
					})
					time.Sleep(time.Duration(random.ExpFloat64() * float64(40*ms)))
				}
			})
		}
		t.Logf("%s: lost %d in %d trials", name, lost.Load(), seeds)
		if lost.Load() > c.maxLost*seeds {
			t.Errorf("%s: want at most %d lost in a trial, on average", name, c.maxLost)
		}
	}
}

// The stall's own keys are gone long before their time is up, and then the service slows down.
func TestWaitsThatHaveShrunkDoNotGrowAgain(t *testing.T) {
	learn(t, func(l *learning) {
		const stall = 4 * sec
		l.queue(10)
		time.Sleep(stall)
		for _, s := range l.slots {
			s.Confirm(stall)
		}
		l.queue(1)
		for _, s := range l.slots[:9] {
			s.End(NotSent)
		}
		l.slots = l.slots[9:]

		if n := l.turnsAfter(0); n != 1 {
			t.Fatalf("%d requests have turns, want only the stall's last", n)
		}
		if n := l.turnsAfter(sec); n != 2 {
			t.Error("the newest request has waited for longer than a second")
		}
	})
}

func TestDelayedKeysLeaveWindowOfStallAlone(t *testing.T) {
	learn(t, func(l *learning) {
		const stall = 4 * sec
		var delay Delay
		delay.Block(time.Now().Add(-time.Minute))
		l.queue(10)
		time.Sleep(stall)
		for _, s := range l.slots {
			s.Confirm(stall)
		}

		delayed, _ := l.Join(&delay, anySource)
		if l.turnsAfter(ms); !delayed.HasBegun() || !delayed.Confirm(0) {
			t.Fatal("the delayed key has to wait again")
		}
		before := l.turnsAfter(0)
		delayed.End(NotSent)
		if after := l.turnsAfter(0); after != before {
			t.Errorf("%d of the stall's keys have turns after it, want %d as before", after, before)
		}
	})
}

// The store grants one batch of claims, and the next one only after another delay.
func TestStallThatEndsInTwoStepsIsPaced(t *testing.T) {
	for _, pause := range []time.Duration{50 * ms, 200 * ms, 350 * ms} {
		learn(t, func(l *learning) {
			const stall = 1500 * ms
			l.queue(20)
			time.Sleep(stall)
			l.slots[0].Confirm(stall)
			l.slots[0].Send()

			time.Sleep(pause)
			for _, s := range l.slots[1:] {
				if s.Confirm(stall + pause) {
					s.Send()
				}
			}
			if l.sent > 2 {
				t.Errorf("after a pause of %v, the service has %d requests, want at most 2", pause, l.sent)
			}
		})
	}
}

// The store has become slow, and grants one batch of claims in each round trip. Keys that were
// released or held back would be granted together with the newer ones when it catches up.
func TestSlowBatchesAreNotHeldBack(t *testing.T) {
	learn(t, func(l *learning) {
		const latency = 700 * ms
		l.queue(14)
		time.Sleep(latency)
		l.slots[0].Confirm(latency)
		for range 14 {
			l.queue(1)
			time.Sleep(latency / 14)
		}

		if n := l.turnsAfter(0); n != len(l.slots) {
			t.Errorf("%d of %d requests have turns before the second batch, want all", n, len(l.slots))
		}
		for i, s := range l.slots[1:14] {
			if !s.Confirm(2 * latency) {
				t.Fatalf("claim %d of the second batch is released", i)
			}
		}
	})
}

// A slow store's second batch is later than its first, which must not extend the time to recover.
func TestSlowStoreDoesNotReopenDrain(t *testing.T) {
	learn(t, func(l *learning) {
		const latency = 700 * ms
		l.queue(14)
		time.Sleep(latency)
		l.slots[0].Confirm(latency)
		time.Sleep(200 * ms)

		for i, s := range l.slots[1:] {
			if !s.Confirm(2 * latency) {
				t.Fatalf("claim %d of the second batch is released", i)
			}
		}
	})
}
