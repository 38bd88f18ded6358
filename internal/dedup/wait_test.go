package dedup_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// The first request in a queue polls for the others. Those polls don't cover the time before a
// request joined.
func TestQueuedRequestClaimsOnlyIfItMissedNoRecord(t *testing.T) {
	for unwatched, want := range map[time.Duration]string{0: "claimed", ttl: "store_unavailable"} {
		withStore(t, func(t *testing.T, store driver.Store) {
			ledger, r := dedup.NewLedger(store, "a"), shortRule(t)
			op := newOperation(t, r, "key", "")
			op.Watched = time.Now()
			running := ledger.Claim(t.Context(), r, op).Claim
			ctx, giveUp := context.WithCancel(t.Context())
			go ledger.Wait(ctx, r, op)
			synctest.Wait()

			queued, decided := op, make(chan dedup.Decision)
			queued.Watched = time.Now().Add(-unwatched)
			go func() { decided <- ledger.Wait(t.Context(), r, queued) }()
			time.Sleep(2 * ttl)
			giveUp()
			synctest.Wait()
			must(t, running.Release(t.Context()))
			d := <-decided
			if outcome(d) != want {
				t.Errorf("unwatched for %v: got %s, want %s", unwatched, outcome(d), want)
			}
			if d.Claim != nil {
				must(t, d.Claim.Release(t.Context()))
			}
		})
	}
}
