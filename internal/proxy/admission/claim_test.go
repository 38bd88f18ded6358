package admission

import (
	"io"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
	"idemproxy/internal/server/limits"
	"idemproxy/internal/server/listener"
	"idemproxy/internal/setting"
)

// grantedAfter returns a claim that takes d.
func grantedAfter(d time.Duration) func() dedup.Decision {
	return func() dedup.Decision {
		time.Sleep(d)
		return granted()
	}
}

// claimEvery begins n claims at the given interval. It returns how long each request has waited for
// a turn, which none of them gets.
func (f *fixture) claimEvery(interval time.Duration, n int, claim func(i int) func() dedup.Decision) []time.Duration {
	f.Limits = limits.New(limits.Config{MaxConcurrent: 100, MaxBufferedBytes: 64 * setting.MiB}, 0, metrics.New(""), zap.NewNop())
	server, err := listener.New(listener.Options{Limits: f.Limits, Log: zap.NewNop()})
	if err != nil {
		f.t.Fatal(err)
	}
	f.Server = server
	f.fillBacklog()

	waited := make([]time.Duration, n)
	var wg sync.WaitGroup
	for i := range n {
		a := f.arrive("a")
		wg.Go(func() {
			a.Claim(claim(i))
			a.BeginSend()
			waited[i] = a.total
			a.end()
		})
		time.Sleep(interval)
	}
	wg.Wait()
	return waited
}

func TestClaimsOfStallAreSpreadOut(t *testing.T) {
	const interval = 100 * time.Millisecond
	// The store may grant the oldest or the newest claim first.
	for _, order := range []time.Duration{1, -1} {
		run(t, func(f *fixture) {
			waited := f.claimEvery(interval, 10, func(i int) func() dedup.Decision {
				return grantedAfter(time.Second - time.Duration(i)*(interval-order))
			})
			for i := 1; i < len(waited); i++ {
				if gap := waited[i-1] - waited[i]; gap < 7*interval {
					t.Errorf("claims %d and %d were forwarded %v apart, want at least %v", i-1, i, gap, 7*interval)
				}
			}

			next := f.arrive("b")
			next.Claim(granted)
			next.BeginSend()
			f.wantWaited(next, 0)
		})
	}
}

func TestClaimsOfLongStallKeepLimitOfBacklog(t *testing.T) {
	run(t, func(f *fixture) {
		waited := f.claimEvery(4*time.Second, 2, func(i int) func() dedup.Decision {
			return grantedAfter(time.Duration(5-4*i) * time.Second)
		})
		if want := 30 * time.Second; waited[0] != want {
			t.Errorf("waited for %v, want %v", waited[0], want)
		}
	})
}

func TestClaimsWaitNoLongerUnlessTheyPileUp(t *testing.T) {
	const slow = time.Second
	hangs := func() dedup.Decision {
		time.Sleep(time.Minute)
		return dedup.StoreFailure(io.EOF)
	}
	for name, tc := range map[string]struct {
		previous, interval time.Duration
		first, others      func() dedup.Decision
		wantFirst          time.Duration
		wantOthers         time.Duration
	}{
		"a store that is always slow": {slow, 600 * time.Millisecond, grantedAfter(slow), grantedAfter(slow), 0, 0},
		"a single slow claim":         {0, 200 * time.Millisecond, grantedAfter(slow), granted, slow - claimJitter, 0},
		"a hung shard":                {0, slow, hangs, grantedAfter(time.Millisecond), 0, 0},
		"a frozen process":            {0, 0, grantedAfter(slow), grantedAfter(slow), slow - claimJitter, slow - claimJitter},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.arrive("b").Claim(grantedAfter(tc.previous))
				time.Sleep(time.Second)
				waited := f.claimEvery(tc.interval, 6, func(i int) func() dedup.Decision {
					if i == 0 {
						return tc.first
					}
					return tc.others
				})
				for i, got := range waited {
					want := tc.wantOthers
					if i == 0 {
						want = tc.wantFirst
					}
					if got != want {
						t.Errorf("claim %d waited for %v, want %v", i, got, want)
					}
				}
			})
		})
	}
}
