package backlog

import (
	"slices"
	"sync/atomic"
	"testing"
)

// Each test in this file shows the harm that one of the finer rules in learn.go prevents.

// A spike costs two rejections to learn from, and three that confirm the limit.
const costOfSpike = 2 + 3

// Unguarded requests begin to take a few of the workers just after the limit has been learned.
func TestMarginLeavesRoomForOtherTraffic(t *testing.T) {
	learn(t, func(l *learning) {
		const workers, unguarded = 32, 3
		l.rejectAt(workers, workers)
		l.setRunning(0)
		l.queue(100)
		if n := l.turnsAfter(firstHold - ms); n+unguarded > workers {
			t.Errorf("%d requests have turns, so the service rejects %d", n, n+unguarded-workers)
		}
	})
}

func TestMemoryMakesLaterSpikesCheaper(t *testing.T) {
	const spikes = 10
	round := []phase{{1200 * ms, 4}, {20 * sec, 0.1}}
	s := service{workers: 8, work: 300 * ms}
	first := trial{service: s, phases: round, even: true}.run(t)
	all := trial{service: s, phases: slices.Repeat(round, spikes), even: true}.run(t)
	if later := all.lost - first.lost; later > spikes-1 {
		t.Errorf("%d later spikes lost %d keys, want one each", spikes-1, later)
	}
}

// The service's concurrency rises slowly enough for hundreds of requests to succeed near its limit.
func TestStartOfSpikeDoesNotBecomeUsual(t *testing.T) {
	s := service{workers: 512, queue: 512, work: 300 * ms, answersAt: 0.8}
	got := trial{service: s, phases: []phase{{2 * sec, 0.3}, {8 * sec, 1.1}}, even: true}.run(t)
	if got.lostPercent() > 1 {
		t.Errorf("got %+v, want at most 1%% lost", got)
	}
}

// Misses are bound to happen in a long spike, and must not add up. But random errors, which leave
// no long gaps, must not sustain a limit by hitting its level now and then.
func TestOnlyCleanRunCancelsMiss(t *testing.T) {
	for served, keepsLimit := range map[int]bool{cleanRun: true, cleanRun / 2: false} {
		learn(t, func(l *learning) {
			l.rejectAt(8, 8)
			for i := 0; i < 2*maxMisses && l.Limit().Size > 0; i++ {
				l.rejectAt(l.Limit().Size - 1)
				l.turnsAfter(restTime)
				l.setRunning(l.Limit().Size)
				l.queue(1)
				<-l.slots[len(l.slots)-1].Begun() // the hold has ended
				l.slots[len(l.slots)-1].Send()
				for range served {
					l.fail(l.sent, Source{}, 0, Served)
				}
				l.rejectAt(8)
			}
			if got := l.Limit().Size > 0; got != keepsLimit {
				t.Errorf("with %d successes before each confirmation, the limit applies: %t, want %t", served, got, keepsLimit)
			}
		})
	}
}

// A request takes 16 times as long as usual in this service's own queue, while other clients give
// up waiting. That looks like a service that calls itself, except that this one keeps its pace.
func TestSlownessInServiceQueueKeepsLimit(t *testing.T) {
	var lost atomic.Int64
	runSite(t, 64, func(s *site) {
		threads := make(chan struct{}, 4)
		handler := s.pooled(func() Result {
			threads <- struct{}{}
			defer func() { <-threads }()
			return serveIn(100 * ms)()
		})
		client := func() {
			if s.call(sec, handler) == Rejected {
				lost.Add(1)
			}
		}
		s.load(10, 5*sec, client)
		s.load(80, 20*sec, client)
	})
	if got := lost.Load(); got > 2*costOfSpike {
		t.Errorf("lost %d requests, want at most %d", got, 2*costOfSpike)
	}
}
