package dedup_test

import (
	"context"
	"io"
	"testing"
	"time"

	"idemproxy/internal/dedup"
)

// claimAt claims one fixed key for a request to target.
func claimAt(t *testing.T, ledger *dedup.Ledger, target string) dedup.Decision {
	t.Helper()
	r := brief(t)
	op, _ := r.Operation(dedup.Scope{}, "key", dedup.Request{Method: "POST", Target: target, Header: headers()})
	return ledger.Claim(t.Context(), r, op)
}

// recordRedirect records a 308 from /old to /new without a link, as version 0.1.0 does.
func recordRedirect(t *testing.T, ledger *dedup.Ledger) {
	t.Helper()
	must(t, claimAt(t, ledger, "/old").Claim.Complete(t.Context(), &dedup.Record{Status: 308, Header: dedup.Fields{"Location": {"/new"}}}))
}

func TestAncestorsOutliveHop(t *testing.T) {
	for _, runtime := range []time.Duration{0, 29 * time.Minute, 5 * time.Hour} {
		bubble(t, func(t *testing.T, store dedup.Store) {
			ledger := dedup.NewLedger(store, "a")
			recordRedirect(t, ledger)
			time.Sleep(ttl - time.Second)
			hop := claimAt(t, ledger, "/new")
			time.Sleep(runtime)
			hop.Claim.Die()
			time.Sleep(ttl)
			_, err := dedup.Keys{Store: store}.Resolve(t.Context(), dedup.Resolution{
				Keys: []dedup.SeenKey{{ID: hop.Operation.ID}}, Response: &dedup.KnownResponse{Status: 201},
			})
			must(t, err)
			time.Sleep(ttl - time.Second)
			if d := claimAt(t, ledger, "/new"); d.Replay == nil || d.Replay.Status != 201 {
				t.Errorf("hop that ran for %v: %s, want a replay", runtime, said(d))
			}
		})
	}
}

// hookedStore calls before ahead of each Swap, and fails with its error.
type hookedStore struct {
	dedup.Store
	before func(id dedup.ID, seen dedup.Version) error
}

func (s hookedStore) Swap(ctx context.Context, id dedup.ID, seen dedup.Version, next dedup.Entry) (dedup.Entry, bool, error) {
	if err := s.before(id, seen); err != nil {
		return dedup.Entry{}, false, err
	}
	return s.Store.Swap(ctx, id, seen, next)
}

func TestHopBecomesRootWhenRootExpires(t *testing.T) {
	bubble(t, func(t *testing.T, store dedup.Store) {
		ledger := dedup.NewLedger(hookedStore{store, func(_ dedup.ID, seen dedup.Version) error {
			if seen.State == dedup.Recorded {
				time.Sleep(ttl)
			}
			return nil
		}}, "a")
		recordRedirect(t, ledger)
		must(t, claimAt(t, ledger, "/new").Claim.Complete(t.Context(), &dedup.Record{Status: 201}))
		if got := said(claimAt(t, ledger, "/new")); got != "replayed" {
			t.Errorf("got %s, want a replay", got)
		}
	})
}

func TestUnauthenticatedHopIsReleasedInFullStore(t *testing.T) {
	bubble(t, func(t *testing.T, store dedup.Store) {
		ledger := dedup.NewLedger(hookedStore{store, func(id dedup.ID, _ dedup.Version) error {
			if id[0] == '.' {
				return dedup.ErrFull
			}
			return nil
		}}, "a")
		recordRedirect(t, ledger)
		for range 2 {
			must(t, claimAt(t, ledger, "/new").Claim.ReleaseUnauthenticated(t.Context()))
		}
	})
}

func TestHopIsNotClaimedUnlessAncestorsAreExtended(t *testing.T) {
	bubble(t, func(t *testing.T, store dedup.Store) {
		ledger := dedup.NewLedger(hookedStore{store, func(_ dedup.ID, seen dedup.Version) error {
			if seen.State == dedup.Recorded {
				return io.ErrUnexpectedEOF
			}
			return nil
		}}, "a")
		recordRedirect(t, ledger)
		if got := said(claimAt(t, ledger, "/new")); got != "store_unavailable" {
			t.Fatalf("got %s, want store_unavailable", got)
		}
		must(t, claimAt(t, dedup.NewLedger(store, "b"), "/new").Claim.Release(t.Context()))
	})
}
