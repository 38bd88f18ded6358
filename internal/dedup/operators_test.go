package dedup_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// TestKeys: what operators see of keys, and what they may free.
func TestKeys(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "replica-1"), brief(t)
		keys := keyadmin.Admin{Store: store, By: "me@here"}
		claim := func(key string) (driver.ID, *dedup.Claim) {
			op := operation(t, r, key, "")
			return op.ID, ledger.Claim(t.Context(), r, op).Claim
		}
		running, c := claim("running")
		defer c.Die()
		unknown, c := claim("unknown")
		must(t, c.Unknown(t.Context(), "timeout"))
		recorded, c := claim("recorded")
		must(t, c.Complete(t.Context(), &dedup.Record{Status: 201, Time: time.Now(), Body: []byte("paid")}))
		free := operation(t, r, "free", "").ID

		for id, want := range map[driver.ID]keyadmin.KeyDetails{
			free:     {State: dedup.KeyFree},
			running:  {State: dedup.KeyInProgress},
			unknown:  {State: dedup.KeyUnknown, Cause: "timeout"},
			recorded: {State: dedup.KeyCompleted, Status: 201},
		} {
			got, err := keys.Show(t.Context(), id, true)
			must(t, err)
			if got.State != want.State || got.Cause != want.Cause || got.Status != want.Status || got.ID != id ||
				(got.Replica == "replica-1" && got.Route == "payments") != (id != free) || (got.Response != nil) != (id == recorded) {
				t.Errorf("shown is %+v, want %+v", got, want)
			}
		}
		resolve := func(id driver.ID, force bool) func() error {
			return func() error {
				_, err := keys.Resolve(t.Context(), keyadmin.Resolution{Keys: []keyadmin.KeyRef{{ID: id}}, NotExecuted: true, Force: force})
				return err
			}
		}
		remove := func(id driver.ID) func() error {
			return func() error { _, err := keys.Remove(t.Context(), keyadmin.KeyRef{ID: id}); return err }
		}
		for _, tc := range []struct {
			what string
			free func() error
			want error
		}{
			{"resolve free", resolve(free, true), keyadmin.ErrKeyFree},
			{"resolve running", resolve(running, false), keyadmin.ErrKeyLive},
			{"remove running", remove(running), keyadmin.ErrKeyLive},
			{"resolve recorded", resolve(recorded, true), keyadmin.ErrKeyCompleted},
			{"resolve unknown", resolve(unknown, false), nil},
			{"resolve unknown again", resolve(unknown, false), keyadmin.ErrKeyFree},
			{"remove recorded", remove(recorded), nil},
			{"resolve running by force", resolve(running, true), nil},
		} {
			if err := tc.free(); !errors.Is(err, tc.want) {
				t.Errorf("%s: %v, want %v", tc.what, err, tc.want)
			}
		}
		actions, err := keys.Actions(t.Context())
		must(t, err)
		if len(actions) != 3 || actions[0].ID != unknown || actions[1].Action != keyadmin.ActionPurge || actions[2].Number != 3 || actions[2].By != "me@here" {
			t.Errorf("the audit log has %+v", actions)
		}
	})
}

// TestPurge removes what is meant, page by page, and nothing of a running request.
func TestPurge(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		other := rule(t, func(r *policy.Rule) { r.Name = "orders" })
		keys := keyadmin.Admin{Store: store}
		for i := range 150 {
			use := r
			if i%3 == 0 {
				use = other
			}
			c := ledger.Claim(t.Context(), use, operation(t, use, fmt.Sprint(i), "")).Claim
			if i%2 == 0 {
				must(t, c.Complete(t.Context(), &dedup.Record{Status: 200, Time: time.Now()}))
			} else {
				defer c.Die()
			}
		}
		purge := func(f keyadmin.Filter) (n int) {
			for cursor := ""; ; {
				done, err := keys.Purge(t.Context(), f, cursor, 10)
				must(t, err)
				n += done.Removed
				if cursor = done.Next; cursor == "" {
					return n
				}
			}
		}
		for _, tc := range []struct {
			filter keyadmin.Filter
			want   int
		}{{keyadmin.Filter{OlderThan: time.Hour}, 0}, {keyadmin.Filter{State: dedup.KeyUnknown}, 0}, {keyadmin.Filter{State: dedup.KeyInProgress}, 0}, {keyadmin.Filter{Route: "orders"}, 25}, {keyadmin.Filter{}, 50}, {keyadmin.Filter{}, 0}} {
			if got := purge(tc.filter); got != tc.want {
				t.Errorf("%+v purges %d, want %d", tc.filter, got, tc.want)
			}
		}
		actions, err := keys.Actions(t.Context())
		must(t, err)
		if len(actions) > 100 || actions[len(actions)-1].Keys == 0 {
			t.Errorf("the audit log has %d actions", len(actions))
		}
	})
}

// TestStatus: what a client may learn of a key of its own.
func TestStatus(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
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
			t.Errorf("before it is used: %+v", s)
		}
		c := ledger.Claim(t.Context(), r, operation(t, r, "key", "")).Claim
		if s := status(r, none); s.State != dedup.KeyInProgress {
			t.Errorf("while it runs: %+v", s)
		}
		must(t, c.Complete(t.Context(), &dedup.Record{Status: 201, Time: time.Now()}))
		if s := status(r, none); s.State != dedup.KeyCompleted || s.Status != 201 || s.Completed.IsZero() {
			t.Errorf("when it is completed: %+v", s)
		}
		if s := status(r, headers("Authorization: Bearer x")); s != (dedup.KeyStatus{State: dedup.KeyFree}) {
			t.Errorf("with other credentials: %+v", s)
		}
		if s := status(rule(t, func(r *policy.Rule) { r.ReplayScopeHeaders = nil }), none); s != (dedup.KeyStatus{State: dedup.KeyCompleted}) {
			t.Errorf("through a route that cannot check the credentials: %+v", s)
		}
		asks := rule(t, func(r *policy.Rule) { r.ReplayAuth.URL = "http://auth" })
		if s := status(asks, none); s != (dedup.KeyStatus{State: dedup.KeyCompleted}) {
			t.Errorf("where replay_auth has a say: %+v", s)
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
