package keyadmin_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"idemproxy/internal/control/keyadmin"
	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// A repeatingStore lists every entry twice, as Redis may.
type repeatingStore struct{ driver.Store }

func (s repeatingStore) List(ctx context.Context, filter driver.Filter, cursor string, limit int) ([]driver.Entry, string, error) {
	page, next, err := s.Store.List(ctx, filter, cursor, limit)
	return slices.Repeat(page, 2), next, err
}

func TestPurgeFreesEachQuotaSlotOnce(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		ledger := dedup.NewLedger(store, "a")
		r := newRule("payments")
		r.MaxLiveKeysPerScope = 300
		fill := func(prefix string) (n int) {
			for ; ; n++ {
				c := ledger.Claim(t.Context(), r, newOperation(r, fmt.Sprint(prefix, n))).Claim
				if c == nil {
					return n
				}
				must(t, c.Complete(t.Context(), &dedup.Record{Status: []int{201, 404}[n%2], Time: time.Now()}))
			}
		}
		fill("first")

		done, err := keyadmin.Admin{Store: repeatingStore{store}}.Purge(t.Context(), keyadmin.Filter{Status: "404"}, "", 1000)
		must(t, err)
		time.Sleep(2 * time.Minute) // the ledger may remember that the quota was full
		if admitted := fill("second"); done.Removed != 150 || admitted != 150 {
			t.Errorf("purged %d keys and then admitted %d, want 150 each", done.Removed, admitted)
		}
	})
}
