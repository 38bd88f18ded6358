package keyadmin_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/control/keyadmin"
	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// A countingStore counts the entries that List returns.
type countingStore struct {
	driver.Store
	listed int
}

func (s *countingStore) List(ctx context.Context, filter driver.Filter, cursor string, limit int) ([]driver.Entry, string, error) {
	page, next, err := s.Store.List(ctx, filter, cursor, limit)
	s.listed += len(page)
	return page, next, err
}

func TestListReadsSuccessesOnlyIfTheyCanMatch(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		ledger := dedup.NewLedger(store, "a")
		r := newRule("payments")
		for i, record := range []dedup.Record{{Status: 201}, {Status: 303}, {Status: 400}, {Status: 500}, {Status: 600}, {Status: 200, HidesError: true}} {
			record.Time = time.Now()
			must(t, ledger.Claim(t.Context(), r, newOperation(r, fmt.Sprint(i))).Claim.Complete(t.Context(), &record))
		}
		must(t, ledger.Claim(t.Context(), r, newOperation(r, "unknown")).Claim.MarkUnknown(t.Context(), "reset"))

		for _, tc := range []struct {
			filter        keyadmin.Filter
			matches, read int
		}{
			{keyadmin.Filter{}, 7, 7},
			{keyadmin.Filter{Status: "2xx"}, 2, 7},
			{keyadmin.Filter{Status: "303"}, 1, 7},
			{keyadmin.Filter{Failed: true}, 5, 5},
			{keyadmin.Filter{Failed: true, State: dedup.KeyCompleted}, 4, 5},
			{keyadmin.Filter{Failed: true, State: dedup.KeyUnknown}, 1, 1},
			{keyadmin.Filter{Status: "400"}, 1, 5},
			{keyadmin.Filter{Status: "5xx"}, 3, 3},
			{keyadmin.Filter{Status: "500"}, 2, 3},
			{keyadmin.Filter{Reference: "other"}, 0, 5},
		} {
			counter := &countingStore{Store: store}
			page, err := keyadmin.Admin{Store: counter}.List(t.Context(), tc.filter, "", 1000)
			must(t, err)
			if len(page.Keys) != tc.matches || counter.listed != tc.read {
				t.Errorf("%+v: got %d matches among %d entries, want %d among %d", tc.filter, len(page.Keys), counter.listed, tc.matches, tc.read)
			}
		}
	})
}

// A distantStore takes 10 ms for each read of a single key.
type distantStore struct{ driver.Store }

func (s distantStore) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	time.Sleep(10 * time.Millisecond)
	return s.Store.Get(ctx, id)
}

func TestErrorPagesAreReadConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memstore.Open(memstore.DefaultConfig())
		defer store.Close()
		const n = 160
		ledger, r := dedup.NewLedger(store, "a"), newRule("payments")
		for i := range n {
			record := dedup.Record{Status: 500, Time: time.Now(), Body: make([]byte, 10_000)}
			must(t, ledger.Claim(t.Context(), r, newOperation(r, fmt.Sprint(i))).Claim.Complete(t.Context(), &record))
		}

		began := time.Now()
		page, err := keyadmin.Admin{Store: distantStore{store}}.List(t.Context(), keyadmin.Filter{Status: "5xx"}, "", 1000)
		must(t, err)
		if took := time.Since(began); len(page.Keys) != n || took > 100*time.Millisecond {
			t.Errorf("got %d errors after %v, want %d after ten round trips", len(page.Keys), took, n)
		}
	})
}
