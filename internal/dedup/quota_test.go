package dedup_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// quotaRule returns a rule whose quota allows the given number of keys.
func quotaRule(t *testing.T, keys int) *policy.Rule {
	return newRule(t, func(r *policy.Rule) { r.Lease, r.TTL, r.MaxLiveKeysPerScope = lease, ttl, keys })
}

// Concurrent claims on two instances never exceed the quota. Released and expired keys free their
// slots, and replays need no slot.
func TestQuota(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		r := quotaRule(t, 100)
		ledgers := []*dedup.Ledger{dedup.NewLedger(store, "a"), dedup.NewLedger(store, "b")}
		var claimed sync.Map
		var n, rejected atomic.Int64
		var wg sync.WaitGroup
		for i := range 300 {
			op := newOperation(t, r, fmt.Sprint("key-", i), "")
			wg.Go(func() {
				time.Sleep(time.Duration(i%7) * time.Millisecond)
				switch d := ledgers[i%2].Claim(t.Context(), r, op); outcome(d) {
				case "claimed":
					n.Add(1)
					claimed.Store(i, d.Claim)
				case "too_many_keys":
					rejected.Add(1)
					if d.Rejection.RetryAfter < time.Second || d.Rejection.RetryAfter > time.Minute {
						t.Errorf("RetryAfter = %v, want between 1s and 1m", d.Rejection.RetryAfter)
					}
				}
			})
		}
		wg.Wait()
		if n.Load() != 100 || rejected.Load() != 200 {
			t.Fatalf("got %d claimed and %d rejected, want 100 and 200", n.Load(), rejected.Load())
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
			if d := ledgers[0].Claim(t.Context(), r, newOperation(t, r, fmt.Sprint("key-", i), "")); d.Replay == nil {
				t.Fatalf("completed key: got %s, want a replay", outcome(d))
			}
		}
		take := func(name string) (n int) {
			for i := range 200 {
				d := ledgers[i%2].Claim(t.Context(), r, newOperation(t, r, fmt.Sprint(name, i), ""))
				if d.Claim != nil {
					n++
					defer d.Claim.Crash()
				}
			}
			return n
		}
		if got := take("after some were released "); got != 10 {
			t.Errorf("claimed %d keys after 10 were released, want 10", got)
		}
		time.Sleep(ttl + ttl/64)
		if got := take("after all have expired "); got != 100 {
			t.Errorf("claimed %d keys after all expired, want 100", got)
		}
	})
}

// Counts written by an instance whose clock is far ahead must not lock clients out.
func TestQuotaIgnoresSkewedClock(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		r, ledger := quotaRule(t, 1), dedup.NewLedger(store, "a")
		ahead := fmt.Sprintf(`[{"until":%d,"keys":5}]`, time.Now().Add(100*time.Hour).UnixMilli())
		id := newOperation(t, r, "key", "").QuotaID
		next := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: ttl, Data: []byte(ahead)}
		if _, swapped, err := store.Swap(t.Context(), id, driver.Version{}, next); err != nil || !swapped {
			t.Fatal(swapped, err)
		}
		d := ledger.Claim(t.Context(), r, newOperation(t, r, "key", ""))
		if d.Claim == nil {
			t.Fatalf("got %s, want claimed", outcome(d))
		}
		d.Claim.Crash()
	})
}

// Each TTL period has a quiet phase with 64 keys and a busy phase with 400. As long as expired keys
// are not counted, the quota of 600 is never reached.
func TestQuotaDoesNotCountExpiredKeys(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		r, ledger := quotaRule(t, 600), dedup.NewLedger(store, "a")
		for phase, keys := range []int{64, 400, 64, 400, 64, 400} {
			for i := range keys {
				d := ledger.Claim(t.Context(), r, newOperation(t, r, fmt.Sprint(phase, "-", i), ""))
				if d.Claim == nil {
					t.Fatalf("key %d of phase %d: got %s, want claimed", i, phase, outcome(d))
				}
				must(t, d.Claim.Complete(t.Context(), &dedup.Record{Status: 200}))
				time.Sleep(ttl / 2 / time.Duration(keys))
			}
		}
	})
}

// A lostQuotaReplyStore applies the first write to a quota entry but loses the reply.
type lostQuotaReplyStore struct {
	driver.Store
	lost bool
}

func (s *lostQuotaReplyStore) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	found, swapped, err := s.Store.Swap(ctx, id, seen, next)
	if strings.HasPrefix(string(id), ".live.") && !s.lost {
		s.lost = true
		return driver.Entry{}, false, io.ErrUnexpectedEOF
	}
	return found, swapped, err
}

func singleKeyRule(t *testing.T) *policy.Rule {
	return newRule(t, func(r *policy.Rule) { r.Lease, r.TTL, r.MaxLiveKeysPerScope = lease, 24*time.Hour, 1 })
}

func TestLostQuotaReply(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		l, r := dedup.NewLedger(&lostQuotaReplyStore{Store: store}, "a"), singleKeyRule(t)
		op := newOperation(t, r, "key", "")
		if d := l.Claim(t.Context(), r, op); outcome(d) != "claimed" {
			t.Errorf("got %s, want claimed because the key occupies the only slot", outcome(d))
		}
	})
}

// If the reply to a release is lost and a retry claims the key before the release is repeated, the
// first claim must no longer count against the quota.
func TestLostReleaseReplyFreesQuotaSlot(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		f, r := &faultyStore{Store: store}, singleKeyRule(t)
		r.MaxLiveKeysPerScope = 2
		l, op := dedup.NewLedger(f, "a"), newOperation(t, r, "key", "")
		first := l.Claim(t.Context(), r, op).Claim
		f.lose.Store(1)
		_ = first.Release(t.Context())
		l.Claim(t.Context(), r, op)
		_ = first.Release(t.Context())
		if d := l.Claim(t.Context(), r, newOperation(t, r, "other", "")); outcome(d) != "claimed" {
			t.Errorf("second key under a quota of 2: got %s, want claimed", outcome(d))
		}
	})
}
