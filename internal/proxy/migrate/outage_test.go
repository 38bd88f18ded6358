package migrate

import (
	"context"
	"errors"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

type unreachableStore struct{ driver.Store }

func (unreachableStore) Get(context.Context, driver.ID) (driver.Entry, error) {
	return driver.Entry{}, errors.New("unreachable")
}

// A claim or an unknown outcome may be left over from a request that backed off, while the store that is down has
// the response.
func TestOnlyARecordDecidesWhileAStoreIsDown(t *testing.T) {
	op := policy.Operation{ID: "key", TTL: time.Hour, UnknownTTL: time.Hour, UndeliveredTTL: time.Hour}
	for name, c := range map[string]struct {
		end     func(*dedup.Claim) error
		decides bool
	}{
		"claim":           {func(*dedup.Claim) error { return nil }, false},
		"unknown outcome": {func(c *dedup.Claim) error { return c.MarkUnknown(t.Context(), "timeout") }, false},
		"record":          {func(c *dedup.Claim) error { return c.Complete(t.Context(), &dedup.Record{Status: 201}) }, true},
	} {
		s := memstore.Open(memstore.DefaultConfig())
		t.Cleanup(func() { _ = s.Close() })
		if err := c.end(dedup.NewLedger(s, "").Claim(t.Context(), &policy.Rule{Lease: time.Hour}, dedup.Operation{Operation: op}).Claim); err != nil {
			t.Fatal(err)
		}
		up, down := Side{Store: s}, Side{Store: unreachableStore{}}
		for side, m := range map[string]*Migration{"own": {Own: up, Other: down}, "other": {Own: down, Other: up}} {
			if l := m.Locate(op, op); !l.Found || (l.Err == nil) != c.decides {
				t.Errorf("%s in the %s store: Found = %v, Err = %v", name, side, l.Found, l.Err)
			}
		}
	}
}
