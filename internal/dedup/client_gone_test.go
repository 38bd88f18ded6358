package dedup_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

func TestMarkClientGone(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		rule, holder, other := shortRule(t), dedup.NewLedger(store, "a"), dedup.NewLedger(store, "b")
		op := newOperation(t, rule, "k", "{}")
		claim := holder.Claim(t.Context(), rule, op).Claim
		if other.Claim(t.Context(), rule, op).Conflict.IsRetry {
			t.Error("a new claim is marked")
		}
		time.Sleep(time.Second)
		before, _ := store.Get(t.Context(), op.ID)
		claim.MarkClientGone()
		if after, _ := store.Get(t.Context(), op.ID); after.Lease != before.Lease || after.TTL != before.TTL {
			t.Errorf("the mark changed the lease or the TTL: got %+v, want %+v", after, before)
		}
		time.Sleep(2 * lease)
		if !other.Claim(t.Context(), rule, op).Conflict.IsRetry {
			t.Error("the mark did not survive the renewals")
		}
		if other.Claim(t.Context(), rule, newOperation(t, rule, "k", "[]")).Conflict.IsRetry {
			t.Error("a different request may take the client's place")
		}
		must(t, claim.Release(t.Context()))
	})
}

// The mark runs on its own goroutine, so it can meet a renewal and every way to end a claim.
func TestMarkClientGoneNeverChangesTheResult(t *testing.T) {
	store := memstore.Open(memstore.DefaultConfig())
	defer store.Close()
	ledger, ctx := dedup.NewLedger(store, "a"), t.Context()
	rule := newRule(t, func(r *policy.Rule) { r.Lease = 150 * time.Millisecond })
	ends := map[string]func(*dedup.Claim) error{
		"replayed": func(c *dedup.Claim) error {
			c.SetRedirect("/elsewhere")
			return c.Complete(ctx, &dedup.Record{Status: 307})
		},
		"outcome_unknown": func(c *dedup.Claim) error { return c.MarkUnknown(ctx, "test") },
		"claimed":         func(c *dedup.Claim) error { return c.Release(ctx) },
	}
	var all sync.WaitGroup
	for want, end := range ends {
		for i := range 300 {
			op := newOperation(t, rule, want+strconv.Itoa(i), "{}")
			all.Go(func() {
				claim := ledger.Claim(ctx, rule, op).Claim
				if claim == nil { // the machine is too slow for the lease
					return
				}
				time.Sleep(rule.Lease / 3)
				var marked sync.WaitGroup
				marked.Go(claim.MarkClientGone)
				time.Sleep(time.Duration(i%3) * time.Microsecond)
				err := end(claim)
				marked.Wait()
				claim.MarkClientGone()
				got := "claimed"
				if d := ledger.Peek(ctx, rule, op); d.KeyExists() {
					got = outcome(d)
				}
				if err != nil || got != want {
					t.Errorf("got %s and error %v, want %s", got, err, want)
				}
			})
		}
	}
	all.Wait()
}

// A hungWrites store applies no write to an existing entry until it is resumed.
type hungWrites struct {
	driver.Store
	resumed chan struct{}
}

func (s hungWrites) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if seen.State != driver.Free {
		<-s.resumed
	}
	return s.Store.Swap(ctx, id, seen, next)
}

// The claim's client has left or has had an answer, although the store doesn't show that yet.
func TestDuplicateIsRetryWhileItsClaimEnds(t *testing.T) {
	for name, end := range map[string]func(context.Context, *dedup.Claim){
		"marking":      func(_ context.Context, c *dedup.Claim) { c.MarkClientGone() },
		"rolling back": func(ctx context.Context, c *dedup.Claim) { c.RollBack(ctx) },
		"recording":    func(ctx context.Context, c *dedup.Claim) { _ = c.Persist(ctx, c.Release) },
	} {
		t.Run(name, func(t *testing.T) {
			withStore(t, func(t *testing.T, store driver.Store) {
				hung := hungWrites{store, make(chan struct{})}
				rule, ledger := shortRule(t), dedup.NewLedger(hung, "a")
				op := newOperation(t, rule, "k", "{}")
				claim := ledger.Claim(t.Context(), rule, op).Claim
				go end(t.Context(), claim)
				synctest.Wait()
				if d := ledger.Peek(t.Context(), rule, op); !d.Conflict.IsRetry {
					t.Errorf("got %+v, want a retry that may wait", d.Conflict)
				}
				close(hung.resumed)
				synctest.Wait()
				_ = claim.Release(t.Context()) // stops the renewals
				time.Sleep(time.Hour)          // lets the rollback finish
			})
		})
	}
}
