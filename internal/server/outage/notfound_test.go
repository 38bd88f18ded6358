package outage

import (
	"testing"
	"testing/synctest"
	"time"
)

// setMissing sets whether probes get 404 from the hosts that are not down.
func (f *fixture) setMissing(missing bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.missing = missing
}

func TestNotFoundDelaysRestartOnlyIfPathExisted(t *testing.T) {
	for _, existed := range []bool{false, true} {
		run(t, false, func(f *fixture) {
			f.setMissing(!existed)
			r := f.beginRestart()
			f.setMissing(true)
			f.wantReady(r, "", !existed)
		})
	}
}

func TestTimeForNotFoundBeginsWithStart(t *testing.T) {
	run(t, false, func(f *fixture) {
		r := f.beginRestart()
		f.setMissing(true)
		f.fail(shop)
		time.Sleep(2 * startTimeout)
		f.wantReady(r, "", false)
	})
}

func TestNotFoundOutlastsSuccessAndNextPause(t *testing.T) {
	run(t, false, func(f *fixture) {
		r := f.beginRestart()
		f.setMissing(true)
		f.wantReady(r, "", false)
		f.succeed(shop) // a slow request to the old version
		f.beginRestart()
		if !f.IsDown(shop) {
			t.Error("the probe before the pause accepted a 404")
		}
		f.wantWait(NewKey, time.Second, time.Second, time.Second, false)
	})
}

func TestNotFoundFailsEveryProbeAfterClosedPort(t *testing.T) {
	run(t, false, func(f *fixture) {
		f.succeed("other.example")
		f.fail("other.example")
		f.succeed(shop)
		f.closePort(shop)
		time.Sleep(time.Second / 2)
		f.setMissing(true)
		f.StoreFailed("other.example")
		synctest.Wait()
		f.setMissing(false)
		time.Sleep(time.Second)
		if !f.IsDown("other.example") {
			t.Error("a 404 passed while the service was starting")
		}
	})
}

func TestNotFoundFailsWhileAnotherHostIsDown(t *testing.T) {
	run(t, false, func(f *fixture) {
		f.beginRestart()
		f.succeed("other.example")
		time.Sleep(time.Second)
		f.setMissing(true)
		f.crash("other.example")
		f.wantWait(NewKey, time.Second, time.Second, time.Second, false)
	})
}

func TestMissingPathIsRecheckedOnce(t *testing.T) {
	run(t, false, func(f *fixture) {
		f.succeed(shop)
		f.setMissing(true)
		f.closePort(shop)
		f.wantWait(NewKey, time.Minute, startTimeout, 2*startTimeout, true)
		synctest.Wait()
		before := f.probes
		f.succeed(shop)
		f.succeed(shop)
		f.wantProbes(before + 1)
	})
}
