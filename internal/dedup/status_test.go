package dedup_test

import (
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

func TestStatus(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), shortRule(t)
		none := headers()
		scope, _ := r.Scope(none, nil)
		status := func(r *policy.Rule, header policy.Header) dedup.KeyStatus {
			_, s, rejection := ledger.Status(t.Context(), r, func(string) *policy.Rule { return nil }, scope, "key", header)
			if rejection != nil {
				t.Fatal(rejection)
			}
			return s
		}
		if s := status(r, none); s.State != dedup.KeyFree {
			t.Errorf("unused key: got %+v, want free", s)
		}
		c := ledger.Claim(t.Context(), r, newOperation(t, r, "key", "")).Claim
		if s := status(r, none); s.State != dedup.KeyInProgress {
			t.Errorf("claimed key: got %+v, want in-progress", s)
		}
		must(t, c.Complete(t.Context(), &dedup.Record{Status: 201, Time: time.Now()}))
		if s := status(r, none); s.State != dedup.KeyCompleted || s.Status != 201 || s.Completed.IsZero() {
			t.Errorf("completed key: got %+v, want completed with status 201 and a time", s)
		}
		if s := status(r, headers("Authorization: Bearer x")); s != (dedup.KeyStatus{State: dedup.KeyFree}) {
			t.Errorf("different credentials: got %+v, want free", s)
		}
		if s := status(newRule(t, func(r *policy.Rule) { r.ReplayScopeHeaders = nil }), none); s != (dedup.KeyStatus{State: dedup.KeyCompleted}) {
			t.Errorf("route without replay scope: got %+v, want only the completed state", s)
		}
		withAuth := newRule(t, func(r *policy.Rule) { r.ReplayAuth.URL = "http://auth" })
		if s := status(withAuth, none); s != (dedup.KeyStatus{State: dedup.KeyCompleted}) {
			t.Errorf("route with replay_auth: got %+v, want only the completed state", s)
		}
	})
}
