package outage

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/server/pause"
	"idemproxy/internal/upstream"
)

// beginRestart begins a planned restart of a service whose port stays open.
func (f *fixture) beginRestart() pause.Restart {
	f.served.add(upstream.Target{Host: shop})
	f.options.StartTimeout = startTimeout
	f.options.WaitReady = func(context.Context, upstream.Target, string) error { return nil }
	f.options.Dial = func(context.Context) error { return nil }
	f.options.HasIdleConnection = func(upstream.Target, time.Time) bool { return false }
	defer synctest.Wait()
	return f.BeginRestart(f.t.Context())
}

// wantReady checks whether r finds the service ready within a second.
func (f *fixture) wantReady(r pause.Restart, path string, want bool) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
	defer cancel()
	if err := r.Await(ctx, path); (err == nil) != want {
		f.t.Errorf("Await returned %v, want ready = %v", err, want)
	}
}

func TestHungProbeDelaysPauseOnlyWithoutHealthPath(t *testing.T) {
	for defaultPath, want := range map[bool]time.Duration{false: 0, true: baselineTimeout} {
		run(t, defaultPath, func(f *fixture) {
			f.latency = time.Minute
			f.beginRestart()
			if got := time.Since(f.began); got != want {
				t.Errorf("the pause began after %v, want %v", got, want)
			}
		})
	}
}

func TestReadyPathReplacesProbe(t *testing.T) {
	run(t, false, func(f *fixture) {
		r := f.beginRestart()
		f.setDown(shop, true)
		f.wantReady(r, "/ready", true)
	})
}

func TestRestartWaitsForRootOnlyIfItPassed(t *testing.T) {
	for _, passed := range []bool{false, true} {
		run(t, true, func(f *fixture) {
			f.setDown(shop, !passed)
			r := f.beginRestart()
			f.setDown(shop, true)
			f.wantReady(r, "", !passed)
		})
	}
}

func TestAbandonedRestartIsOutageOnlyIfProbePassed(t *testing.T) {
	for _, passed := range []bool{false, true} {
		run(t, false, func(f *fixture) {
			f.setDown(shop, !passed)
			r := f.beginRestart()
			f.setDown(shop, true)
			r.Abandon()
			if got := f.MustWait(shop); got != passed {
				t.Errorf("MustWait returned %v, want %v", got, passed)
			}
		})
	}
}
