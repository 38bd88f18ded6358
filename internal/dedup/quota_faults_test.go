package dedup_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// losingCount loses the reply to the first write of a count of live keys.
type losingCount struct {
	driver.Store
	lost bool
}

func (s *losingCount) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	found, swapped, err := s.Store.Swap(ctx, id, seen, next)
	if strings.HasPrefix(string(id), ".live.") && !s.lost {
		s.lost = true
		return driver.Entry{}, false, io.ErrUnexpectedEOF
	}
	return found, swapped, err
}

func oneKey(t *testing.T) *policy.Rule {
	return rule(t, func(r *policy.Rule) { r.Lease, r.TTL, r.MaxLiveKeysPerScope = lease, 24*time.Hour, 1 })
}

func TestTheReplyOfACountIsLost(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		l, r := dedup.NewLedger(&losingCount{Store: store}, "a"), oneKey(t)
		op := operation(t, r, "key", "")
		if d := l.Claim(t.Context(), r, op); said(d) != "claimed" {
			t.Errorf("the key has taken the only place, and its request is told %s", said(d))
		}
	})
}

// A retry claims the key before the release is repeated. The first claim must not count any more.
func TestTheReplyOfACountedReleaseIsLost(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f, r := &faulty{Store: store}, oneKey(t)
		r.MaxLiveKeysPerScope = 2
		l, op := dedup.NewLedger(f, "a"), operation(t, r, "key", "")
		first := l.Claim(t.Context(), r, op).Claim
		f.lose.Store(1)
		_ = first.Release(t.Context())
		l.Claim(t.Context(), r, op)
		_ = first.Release(t.Context())
		if d := l.Claim(t.Context(), r, operation(t, r, "other", "")); said(d) != "claimed" {
			t.Errorf("the second of two keys is told %s", said(d))
		}
	})
}
