package backlog

import (
	"slices"
	"testing"
	"time"
)

// sweptServices returns services with and without a queue. Some answer before their worker is free,
// so their level varies. One that has no queue and stays busy for much longer acts as a rate
// limit, and is left out.
func sweptServices() (all []service) {
	for _, workers := range []int{2, 3, 8, 64} {
		for _, work := range []time.Duration{30 * ms, 300 * ms, sec} {
			for _, answersAt := range []float64{1, 0.95, 0.8} {
				all = append(all, service{workers: workers, work: work, answersAt: answersAt, jitter: 0.1})
			}
			for _, answersAt := range []float64{1, 0.25} {
				all = append(all, service{workers: workers, queue: 3 * workers, work: work, answersAt: answersAt, jitter: 0.1})
			}
		}
	}
	return all
}

// Without a limit, these spikes lose up to nine keys in ten. A limit costs a few rejections however
// small the spike is, so the shares are of at least 300 keys. Run the test with -v to compare
// constants.
func TestSweep(t *testing.T) {
	const minKeys = 300
	var shares []float64
	for i, s := range sweptServices() {
		for _, load := range []float64{1.5, 4, 10} {
			// The service needs at most 24 s for the spike's keys.
			needed := min(s.work*time.Duration(max(minKeys/s.workers, 16)), 24*sec)
			spike := phase{time.Duration(float64(needed) / load), load}
			got := trial{service: s, phases: []phase{{2 * s.work, 0.3}, spike, {4 * s.work, 0.3}}, seed: uint64(i)}.run(t)
			share := 100 * float64(got.lost) / float64(max(minKeys, got.keys))
			shares = append(shares, share)
			if share > 15 {
				t.Errorf("%+v at %v times its capacity: got %+v, want at most 15%% lost", s, load, got)
			}
		}
	}

	slices.Sort(shares)
	median := shares[len(shares)/2]
	t.Logf("%d spikes lost a median of %.1f%%, and at most %.1f%%", len(shares), median, slices.Max(shares))
	if median > 2.5 {
		t.Error("want a median of at most 2.5%")
	}
}

// Three workers that answer early have room for only one request at a time, although they usually
// run more than that.
func TestSpikeOnThreeWorkers(t *testing.T) {
	for seed := range uint64(16) {
		s := service{workers: 3, work: 100 * ms, answersAt: 0.8, jitter: 0.1}
		got := trial{service: s, phases: []phase{{200 * ms, 0.3}, {2500 * ms, 4}}, seed: seed}.run(t)
		if got.lostPercent() > 15 {
			t.Errorf("seed %d: got %+v, want at most 15%% lost", seed, got)
		}
	}
}

// The service and the traffic are those of bench/faults, whose counts depend on the machine. After
// the first spike, each costs one rejection, which restores the limit. A larger service answers so
// many requests early that the first two spikes can use up their misses too.
func TestSeriesOfSpikes(t *testing.T) {
	for workers, maxLost := range map[int]int{8: costOfSpike + 2, 64: costOfSpike + 2 + 2*(maxMisses-1)} {
		round := []phase{{1200 * ms, 4}, {6800 * ms, 0.18}}
		s := service{workers: workers, queue: 3 * workers, work: 300 * ms, answersAt: 0.25}
		got := trial{service: s, phases: slices.Repeat(round, 3), even: true}.run(t)
		if got.lost > maxLost || got.gaveUp > 0 {
			t.Errorf("%d workers: got %+v, want at most %d lost", workers, got, maxLost)
		}
	}
}

// Each instance learns its own limit, although the others change what is left for it. Without a
// queue, they sometimes leave it too little to learn from.
func TestSpikeBehindThreeInstances(t *testing.T) {
	for _, queue := range []int{0, 24} {
		var shares []float64
		for seed := range uint64(11) {
			s := service{workers: 8, queue: queue, work: 300 * ms, jitter: 0.2}
			got := trial{service: s, instances: 3, phases: []phase{{2 * sec, 0.4}, {2400 * ms, 4}, {4 * sec, 0.4}}, seed: seed}.run(t)
			shares = append(shares, got.lostPercent())
		}
		slices.Sort(shares)
		if shares[len(shares)/2] > 8 {
			t.Errorf("queue of %d: lost %.0f percent, want a median of at most 8", queue, shares)
		}
	}
}

// The errors begin after two requests' time. Before the first success, a Limiter doesn't know the
// usual concurrency, and the arrival of a steady load looks like a spike.
func TestRandomRejections(t *testing.T) {
	var longest time.Duration
	for _, errorRate := range []float64{0.01, 0.03, 0.1, 0.3} {
		for _, work := range []time.Duration{75 * ms, 200 * ms, sec} {
			for i, concurrency := range []float64{1.5, 4, 10, 20} {
				s := service{workers: 100, work: work, jitter: 0.3, errorRate: errorRate, errorsAfter: 2 * work}
				got := trial{service: s, phases: []phase{{60 * work, concurrency / 100}}, seed: uint64(i)}.run(t)
				longest = max(longest, got.longestWait)
				if got.longestWait > 3*sec {
					t.Errorf("%+v at a concurrency of %v: got %+v, want waits of at most 3 s", s, concurrency, got)
				}
			}
		}
	}
	t.Logf("the longest wait took %v", longest)
}
