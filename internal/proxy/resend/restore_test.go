package resend_test

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLostEvidenceSurvivesReload(t *testing.T) {
	withFleet(t, func(f *fleet) {
		old := f.newInstance()
		old.Confirm()
		f.loseEvidence()
		reloaded := f.newInstance()
		reloaded.Inherit(old)
		f.wantRetry(reloaded, f.lose(reloaded), resent)

		moved := *f.rule
		moved.Path, f.rule = "/refund", &moved
		other := f.newInstance()
		other.Inherit(old)
		f.wantRetry(other, f.lose(other), held)
	})
}

func TestFirstClaimAfterOutageHasEvidence(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.newInstance().Confirm()
		f.down.Store(true)
		restarted := f.newInstance()
		if restarted.Load() == nil {
			t.Error("an instance that has not read the evidence may claim keys")
		}
		restarted.Evidence()
		synctest.Wait()
		time.Sleep(time.Millisecond)
		f.down.Store(false)
		if err := restarted.Load(); err != nil {
			t.Error(err)
		}
		f.wantRetry(restarted, f.lose(restarted), resent)
	})
}
