package dedup_test

import (
	"context"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/store/driver"
)

// reconcileFixture holds an unknown outcome on a reconciling route, as one retry has just seen it.
type reconcileFixture struct {
	ledger     *dedup.Ledger
	rule       *policy.Rule
	op         policy.Operation
	unresolved *dedup.Unresolved
}

func newReconcileFixture(t *testing.T, store driver.Store) reconcileFixture {
	t.Helper()
	r := policy.DefaultRule()
	r.Name, r.Path, r.OnUnknownOutcome = "payments", "/payments", policy.UnknownReconcile
	r.Reference, r.Reconcile.URL = selector.Selector{JSON: "/ref"}, "/payments?ref={reference}"
	req := selector.Request{Method: "POST", Target: "/payments", Header: headers(), Body: []byte(`{"ref":"a"}`)}
	op, _ := r.Operation(policy.Scope{}, "key", req)
	op.Request = r.Describe(req)
	f := reconcileFixture{ledger: dedup.NewLedger(store, "a"), rule: &r, op: op}
	must(t, f.retry(t).Claim.MarkUnknown(t.Context(), "reset"))
	time.Sleep(time.Hour)
	f.unresolved = f.retry(t).Unresolved
	return f
}

func (f reconcileFixture) retry(t *testing.T) dedup.Decision {
	return f.ledger.Claim(t.Context(), f.rule, f.op)
}

// A resend that was not executed says nothing about the first attempt, so it must not free the key.
func TestUnexecutedResendRestoresUnknownOutcome(t *testing.T) {
	for name, end := range map[string]func(*dedup.Claim, context.Context) error{
		"release":   (*dedup.Claim).Release,
		"401":       (*dedup.Claim).ReleaseUnauthenticated,
		"roll back": func(c *dedup.Claim, ctx context.Context) error { c.RollBack(ctx); return nil },
	} {
		withStore(t, func(t *testing.T, store driver.Store) {
			f := newReconcileFixture(t, store)
			must(t, end(f.ledger.Resend(t.Context(), f.rule, f.op, f.unresolved).Claim, t.Context()))
			time.Sleep(2 * time.Minute) // let the rollback finish
			if d := f.retry(t); d.Unresolved == nil || d.Unresolved.Age < time.Hour {
				t.Errorf("%s: got %+v, want the unknown outcome with its original age", name, d)
			}
		})
	}
}

func TestKeyFreedDuringLookup(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		f := newReconcileFixture(t, store)
		entry, err := store.Get(t.Context(), f.op.ID)
		must(t, err)
		_, _, err = store.Swap(t.Context(), f.op.ID, entry.Version(), driver.Entry{})
		must(t, err)

		if d := f.ledger.Resend(t.Context(), f.rule, f.op, f.unresolved); d.Claim != nil {
			t.Fatal("an outdated lookup claimed the key")
		}
		_, err = f.ledger.Recover(t.Context(), f.rule, f.op, f.unresolved, &dedup.Record{Time: time.Now(), Status: 201})
		must(t, err)
		if d := f.retry(t); d.Replay == nil {
			t.Errorf("after the item was found: got %+v, want a replay", d)
		}
	})
}
