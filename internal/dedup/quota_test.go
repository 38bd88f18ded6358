package dedup_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// bounded is a rule that lets so many keys live in a scope.
func bounded(t *testing.T, keys int) *policy.Rule {
	return rule(t, func(r *policy.Rule) { r.Lease, r.TTL, r.MaxLiveKeysPerScope = lease, ttl, keys })
}

// TestLiveKeys: with many clients and two replicas at once no more keys live than may; a key that
// is released, or expires, leaves its place, and what lives already needs none.
func TestLiveKeys(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		r := bounded(t, 100)
		ledgers := []*dedup.Ledger{dedup.NewLedger(store, "a"), dedup.NewLedger(store, "b")}
		var claimed sync.Map
		var n, refused atomic.Int64
		var all sync.WaitGroup
		for i := range 300 {
			op := operation(t, r, fmt.Sprint("key-", i), "")
			all.Go(func() {
				time.Sleep(time.Duration(i%7) * time.Millisecond)
				switch d := ledgers[i%2].Claim(t.Context(), r, op); said(d) {
				case "claimed":
					n.Add(1)
					claimed.Store(i, d.Claim)
				case "too_many_keys":
					refused.Add(1)
					if d.Rejection.RetryAfter < time.Second || d.Rejection.RetryAfter > time.Minute {
						t.Errorf("retry after %v", d.Rejection.RetryAfter)
					}
				}
			})
		}
		all.Wait()
		if n.Load() != 100 || refused.Load() != 200 {
			t.Fatalf("%d claimed, %d refused", n.Load(), refused.Load())
		}
		free := 0
		for i, c := range claimed.Range {
			if free++; free <= 10 {
				if err := c.(*dedup.Claim).Release(t.Context()); err != nil {
					t.Fatal(err)
				}
				continue
			}
			if err := c.(*dedup.Claim).Complete(t.Context(), &dedup.Record{Status: 200}); err != nil {
				t.Fatal(err)
			}
			if d := ledgers[0].Claim(t.Context(), r, operation(t, r, fmt.Sprint("key-", i), "")); d.Replay == nil {
				t.Fatalf("a key that lives is %s", said(d))
			}
		}
		take := func(name string) (n int) {
			for i := range 200 {
				d := ledgers[i%2].Claim(t.Context(), r, operation(t, r, fmt.Sprint(name, i), ""))
				if d.Claim != nil {
					n++
					defer d.Claim.Die()
				}
			}
			return n
		}
		if got := take("after some were released "); got != 10 {
			t.Errorf("%d keys after 10 were released", got)
		}
		time.Sleep(ttl + ttl/64)
		if got := take("after all have expired "); got != 100 {
			t.Errorf("%d keys after all have expired", got)
		}
	})
}

// TestLiveKeysOfAWrongClock: a replica whose clock is wrong locks nobody out for longer than a ttl.
func TestLiveKeysOfAWrongClock(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		r, ledger := bounded(t, 1), dedup.NewLedger(store, "a")
		ahead := fmt.Sprintf(`[{"until":%d,"keys":5}]`, time.Now().Add(100*time.Hour).UnixMilli())
		id := dedup.LiveKeysOf(operation(t, r, "key", ""))
		next := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: ttl, Data: []byte(ahead)}
		if _, swapped, err := store.Swap(t.Context(), id, driver.Version{}, next); err != nil || !swapped {
			t.Fatal(swapped, err)
		}
		d := ledger.Claim(t.Context(), r, operation(t, r, "key", ""))
		if d.Claim == nil {
			t.Fatalf("it is %s", said(d))
		}
		d.Claim.Die()
	})
}

// Each TTL has a quiet phase with 64 keys and a busy phase with 400, so a quota of 600 is never reached.
func TestQuotaDoesNotCountExpiredKeys(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		r, ledger := bounded(t, 600), dedup.NewLedger(store, "a")
		for phase, keys := range []int{64, 400, 64, 400, 64, 400} {
			for i := range keys {
				d := ledger.Claim(t.Context(), r, operation(t, r, fmt.Sprint(phase, "-", i), ""))
				if d.Claim == nil {
					t.Fatalf("key %d of phase %d: %s", i, phase, said(d))
				}
				must(t, d.Claim.Complete(t.Context(), &dedup.Record{Status: 200}))
				time.Sleep(ttl / 2 / time.Duration(keys))
			}
		}
	})
}
