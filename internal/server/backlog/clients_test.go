package backlog

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A site is a Limiter in front of a service without a queue, whose clients may time out.
type site struct {
	*Limiter
	workers chan struct{}
	clients sync.WaitGroup
}

func runSite(t *testing.T, workers int, test func(*site)) {
	synctest.Test(t, func(*testing.T) {
		s := &site{Limiter: NewLimiter(func(_, _ Limit) {}), workers: make(chan struct{}, workers)}
		test(s)
		s.clients.Wait()
		time.Sleep(time.Minute) // for the remaining timers
	})
}

// load starts clients at the given rate per second for d.
func (s *site) load(rate int, d time.Duration, client func()) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(sec / time.Duration(rate)) {
		s.clients.Go(client)
	}
}

// call runs handler for a client that waits for at most timeout. It returns the handler's result,
// even if that is too late for the client.
func (s *site) call(timeout time.Duration, handler func() Result) Result {
	slot, deadline := s.Join(new(Delay), anySource)
	r := NotSent
	select {
	case <-slot.Begun():
		slot.Send()
		time.Sleep(ms)
		r = handler()
	case <-time.After(time.Until(deadline)):
	case <-time.After(timeout):
		slot.Abandon()
	}
	slot.End(r)
	return r
}

// pooled returns a handler that runs work if a worker is free.
func (s *site) pooled(work func() Result) func() Result {
	return func() Result {
		select {
		case s.workers <- struct{}{}:
			defer func() { <-s.workers }()
			return work()
		default:
			return Rejected
		}
	}
}

func serveIn(d time.Duration) func() Result {
	return func() Result {
		time.Sleep(d)
		return Served
	}
}

// checkout returns a handler that calls the site again, and returns fallback if that fails.
func (s *site) checkout(timeout time.Duration, fallback Result) func() Result {
	return s.pooled(func() Result {
		time.Sleep(150 * ms)
		if s.call(timeout, serveIn(50*ms)) != Served {
			return fallback
		}
		return Served
	})
}

// A tally counts requests, and those of them that were served within a second.
type tally struct{ all, prompt atomic.Int64 }

func (c *tally) client(s *site, timeout time.Duration, handler func() Result) func() {
	return func() {
		began := time.Now()
		c.all.Add(1)
		if s.call(timeout, handler) == Served && time.Since(began) < sec {
			c.prompt.Add(1)
		}
	}
}

func TestServiceThatCallsItselfRecovers(t *testing.T) {
	for _, workers := range []int{3, 8, 64} {
		for _, timeout := range []time.Duration{sec, 2 * sec, 5 * sec, 9 * sec, 20 * sec, time.Minute} {
			for _, fallback := range []Result{Failed, Rejected, Served} {
				var before, after tally
				runSite(t, workers, func(s *site) {
					checkout := s.checkout(timeout, fallback)
					s.load(workers, 3*sec, before.client(s, time.Minute, checkout))
					s.load(12*workers, 2*sec, before.client(s, time.Minute, checkout))
					s.load(workers, min(timeout+2*sec, 12*sec), before.client(s, time.Minute, checkout))
					s.load(workers, 20*sec, after.client(s, time.Minute, checkout))
				})
				if got, want := after.prompt.Load(), after.all.Load(); got != want {
					t.Errorf("%d workers, timeout %v, fallback %d: served %d of %d promptly, want all",
						workers, timeout, fallback, got, want)
				}
			}
		}
	}
}

// The service can complete 40 requests a second.
func TestHarmfulLimitStaysAway(t *testing.T) {
	var c tally
	runSite(t, 8, func(s *site) {
		checkout := s.checkout(5*sec, Failed)
		s.load(8, 3*sec, new(tally).client(s, time.Minute, checkout))
		s.load(100, time.Minute, c.client(s, time.Minute, checkout))
	})
	if got := c.prompt.Load(); got < 1900 {
		t.Errorf("served %d requests promptly in a minute, want at least 1,900", got)
	}
}

// One request in four fails, and one in fifty does so only after a long time.
func TestSomeFailuresKeepLimit(t *testing.T) {
	var started, accepted atomic.Int64
	runSite(t, 8, func(s *site) {
		handler := s.pooled(func() Result {
			n := accepted.Add(1)
			if n%50 == 0 {
				time.Sleep(5 * sec)
				return Failed
			}
			time.Sleep(200 * ms)
			if n%4 == 0 {
				return Failed
			}
			return Served
		})
		client := func() {
			started.Add(1)
			s.call(time.Minute, handler)
		}
		s.load(8, 3*sec, client)
		s.load(100, 5*sec, client)
	})
	if lost := started.Load() - accepted.Load(); lost > 25 {
		t.Errorf("lost %d of %d requests, want at most 25", lost, started.Load())
	}
}

func TestSpikeOnSlowEndpointKeepsLimit(t *testing.T) {
	var lost atomic.Int64
	runSite(t, 8, func(s *site) {
		s.load(5, 10*sec, new(tally).client(s, time.Minute, s.pooled(serveIn(20*ms))))
		s.load(20, 3*sec, func() {
			if s.call(10*sec, s.pooled(serveIn(3*sec))) == Rejected {
				lost.Add(1)
			}
		})
	})
	if got := lost.Load(); got > 6 {
		t.Errorf("lost %d of 60 requests, want at most 6", got)
	}
}

// The service can complete 20 requests a second, and is overloaded for 30 s.
func TestImpatientClientsAreServed(t *testing.T) {
	for name, timeout := range map[string]func(*rand.Rand) time.Duration{
		"equal":   func(*rand.Rand) time.Duration { return 3 * sec },
		"varying": func(r *rand.Rand) time.Duration { return 2*sec + time.Duration(r.IntN(2000))*ms },
		"one in ten is patient": func(r *rand.Rand) time.Duration {
			if r.IntN(10) == 0 {
				return time.Minute
			}
			return 3 * sec
		},
	} {
		for _, rate := range []int{25, 40, 100} {
			var inTime, late atomic.Int64
			runSite(t, 4, func(s *site) {
				handler := s.pooled(serveIn(200 * ms))
				var seed atomic.Uint64
				s.load(5, 3*sec, new(tally).client(s, time.Minute, handler))
				s.load(rate, 30*sec, func() {
					began := time.Now()
					patience := timeout(rand.New(rand.NewPCG(seed.Add(1), 1)))
					switch r := s.call(patience, handler); {
					case r != Served:
					case time.Since(began) > patience:
						late.Add(1)
					default:
						inTime.Add(1)
					}
				})
			})
			if inTime.Load() < 500 || late.Load() > 60 {
				t.Errorf("%s at %d a second: served %d in time and %d too late, want 500 or more and 60 or fewer",
					name, rate, inTime.Load(), late.Load())
			}
		}
	}
}

func TestOrderIsReversedOnlyWhileOldestClientsLeave(t *testing.T) {
	for name, c := range map[string]struct {
		leaves       int
		disconnects  bool
		after        time.Duration
		oldestIsNext bool
	}{
		"the oldest disconnects": {disconnects: true, after: sec},
		"that was long ago":      {disconnects: true, after: 3 * sec, oldestIsNext: true},
		"another disconnects":    {leaves: 1, disconnects: true, oldestIsNext: true},
		"the oldest is rejected": {oldestIsNext: true},
	} {
		learn(t, func(l *learning) {
			l.setRunning(1)
			l.scope = NewScope(l.slots[0].source())
			l.setLimit(1)
			defer l.setLimit(0)
			l.queue(4)
			waiting := l.slots[1:]
			if c.disconnects {
				waiting[c.leaves].Abandon()
			}
			waiting[c.leaves].End(NotSent)
			l.slots = slices.Delete(l.slots, 1+c.leaves, 2+c.leaves)

			time.Sleep(c.after)
			l.setRunning(0)
			oldest, newest := l.slots[0].HasBegun(), l.slots[2].HasBegun()
			if oldest != c.oldestIsNext || newest == oldest {
				t.Errorf("%s: the oldest has a turn: %v; the newest: %v", name, oldest, newest)
			}
		})
	}
}
