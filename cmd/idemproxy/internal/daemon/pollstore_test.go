package daemon

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/driver"
)

// A brokenStore hangs in Get, and fails in Swap.
type brokenStore struct{ driver.Store }

func (brokenStore) Get(ctx context.Context, _ driver.ID) (driver.Entry, error) {
	<-ctx.Done()
	return driver.Entry{}, ctx.Err()
}

func (brokenStore) Swap(context.Context, driver.ID, driver.Version, driver.Entry) (driver.Entry, bool, error) {
	return driver.Entry{}, false, driver.ErrFull
}

func TestPollBehindHungCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failures := 0
		s := newPollStore(brokenStore{}, func(error) { failures++ })
		go func() { _, _ = s.Get(t.Context(), ".hung") }()
		synctest.Wait()
		for timeout, want := range map[time.Duration]error{maxTurnWait / 2: driver.ErrNotApplied, 2 * maxTurnWait: driver.ErrFull} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			if _, _, err := s.Swap(ctx, ".other", driver.Version{}, driver.Entry{}); !errors.Is(err, want) {
				t.Errorf("with a timeout of %v: got %v, want %v", timeout, err, want)
			}
			cancel()
		}
		if failures != 1 {
			t.Errorf("got %d reported failures, want 1", failures)
		}
	})
}
