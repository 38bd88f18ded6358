package admission

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/server/limits"
	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
)

const waiters = 200

// sendBurst sends requests for keys on the given shard, and waits until all have ended. Each makes
// calls until one succeeds or its wait fails. The calls of a request are numbered from 0.
func (f *fixture) sendBurst(shard driver.ID, call func(w *Waits, n int) dedup.Decision) (calls, gaveUp int64) {
	var made, failures atomic.Int64
	var requests sync.WaitGroup
	for range waiters {
		w := f.arrive(shard + driver.ID(driver.NewToken()))
		requests.Go(func() {
			defer w.end()
			for n := 0; ; n++ {
				made.Add(1)
				d, _ := w.CallStore(nil, func() (dedup.Decision, Obstacle) { return call(w, n), None })
				if d.Err() == nil {
					return
				}
				if !w.AwaitStore(time.Hour) {
					failures.Add(1)
					return
				}
			}
		})
	}
	requests.Wait()
	return made.Load(), failures.Load()
}

func runWithManySlots(t *testing.T, test func(*fixture)) {
	run(t, func(f *fixture) {
		f.Limits.SetConfig(limits.Config{MaxConcurrent: 10_000, MaxBufferedBytes: 64 * setting.MiB})
		test(f)
	})
}

func TestWaitingRequestsShareRetries(t *testing.T) {
	runWithManySlots(t, func(f *fixture) {
		const outage = 4 * time.Second
		began := time.Now()
		calls, gaveUp := f.sendBurst("a", func(*Waits, int) dedup.Decision {
			if time.Since(began) < outage {
				return failed()
			}
			return granted()
		})
		// Each request makes its first attempt, and one that succeeds.
		shared := calls - 2*waiters
		if most := int64(maxFailedRetries + outage/sharedRetryInterval); shared > most || gaveUp > 0 {
			t.Errorf("%d retries failed and %d requests gave up, want at most %d and 0", shared, gaveUp, most)
		}
	})
}

func TestOtherShardKeepsItsRetries(t *testing.T) {
	runWithManySlots(t, func(f *fixture) {
		var dead sync.WaitGroup
		dead.Go(func() { f.sendBurst("a", func(*Waits, int) dedup.Decision { return failed() }) })
		defer dead.Wait()
		time.Sleep(time.Second)
		began := time.Now()
		f.sendBurst("b", func(_ *Waits, n int) dedup.Decision {
			if n == 0 {
				return failed()
			}
			return granted()
		})
		if took := time.Since(began); took > maxStoreBackoff {
			t.Errorf("the requests took %v, want each to retry after one sleep", took)
		}
	})
}

// A store that rejects claims can still have a request's record.
func TestEachRequestReadsItsKeyOnce(t *testing.T) {
	runWithManySlots(t, func(f *fixture) {
		var readers atomic.Int64
		calls, _ := f.sendBurst("a", func(w *Waits, n int) dedup.Decision {
			if n > 0 {
				w.NoteRead(nil)
			}
			if n == 1 {
				readers.Add(1)
			}
			return failed()
		})
		shared := calls - 2*waiters
		if most := int64(maxFailedRetries + f.OutageTimeout/sharedRetryInterval); readers.Load() != waiters || shared > most {
			t.Errorf("%d requests read their key and made %d more retries, want %d and at most %d", readers.Load(), shared, waiters, most)
		}
	})
}

// Each claim that a read-only Redis rejects costs three connections.
func TestFirstReadDoesNotEarnClaim(t *testing.T) {
	runWithManySlots(t, func(f *fixture) {
		var claims atomic.Int64
		f.sendBurst("a", func(w *Waits, n int) dedup.Decision {
			if n > 0 {
				w.NoteRead(nil)
				if err := w.TryTurnWhileClaimsFail(); err != nil {
					return dedup.StoreFailure(err)
				}
			}
			claims.Add(1)
			return w.Claim(failed)
		})
		shared := claims.Load() - waiters
		if most := int64(maxFailedRetries + f.OutageTimeout/sharedRetryInterval); shared > most {
			t.Errorf("%d claims were retried, want at most %d", shared, most)
		}
	})
}

func TestWhatEndsSharing(t *testing.T) {
	run(t, func(f *fixture) {
		w := f.arrive("a")
		w.NoteRead(nil)
		w.AwaitStore(time.Hour)
		for range maxFailedRetries {
			if !w.shard().claims.allow() {
				t.Fatal("retries are shared after only a few failures")
			}
			w.CallStore(nil, func() (dedup.Decision, Obstacle) { return w.Claim(failed), None })
			w.CallStore(nil, func() (dedup.Decision, Obstacle) { return dedup.Decision{}, Backlog })
		}
		if w.shard().claims.allow() {
			t.Error("two retries were allowed together, although every claim has failed")
		}
		w.CallStore(nil, func() (dedup.Decision, Obstacle) { return dedup.Decision{Replay: new(dedup.Replay)}, None })
		if !w.shard().claims.allow() {
			t.Error("retries are still shared after one has got a replay")
		}
	})
}

func TestRetriesAreNotSharedSoonAfterSuccess(t *testing.T) {
	run(t, func(*fixture) {
		var b retryThrottle
		b.record(true)
		for range 10 * maxFailedRetries {
			if !b.allow() {
				t.Fatal("a retry was denied, although the store has just worked")
			}
			b.record(false)
		}
		time.Sleep(minFailingTime)
		if first, second := b.allow(), b.allow(); !first || second {
			t.Errorf("two concurrent retries got %t and %t, want only the first to be allowed", first, second)
		}
	})
}
