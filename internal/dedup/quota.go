package dedup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

// bucketsPerTTL is the number of quota buckets that one TTL is divided into. Keys are counted until
// their bucket ends, so an expired key counts against the quota for at most TTL/bucketsPerTTL
// longer.
const bucketsPerTTL = 64

// quotaUsage lists a quota's buckets in order of expiration. It is stored as the Data of the quota
// entry.
type quotaUsage []quotaBucket

// A quotaBucket counts the keys that expire within one fixed time interval.
type quotaBucket struct {
	Until int64 `json:"until"` // end of the interval in Unix milliseconds, according to the writer's clock
	Keys  int   `json:"keys"`
}

// A quotaSlot identifies the bucket in which a key is counted. It is zero for a key without a
// quota.
type quotaSlot struct {
	quota  driver.ID
	bucket int64 // the Until value of the quotaBucket
}

// newSlot returns the slot for a key that is claimed now.
func newSlot(op *policy.Operation) quotaSlot {
	// only the first request of a redirect chain counts against the quota
	if op.QuotaID == "" || op.IsHop() {
		return quotaSlot{}
	}
	width := max(1, op.TTL.Milliseconds()/bucketsPerTTL)
	expiry := time.Now().Add(op.TTL).UnixMilli()
	return quotaSlot{op.QuotaID, (expiry + width - 1) / width * width}
}

// prune removes empty and expired buckets. It also removes buckets that end more than a minute
// after the quota entry's remaining ttl runs out, so that counts written by an instance whose clock
// is ahead cannot lock clients out.
func (u quotaUsage) prune(now time.Time, ttl time.Duration) quotaUsage {
	last := now.Add(ttl + time.Minute).UnixMilli()
	return slices.DeleteFunc(u, func(b quotaBucket) bool {
		return b.Until <= now.UnixMilli() || b.Until > last || b.Keys <= 0
	})
}

func (u quotaUsage) count() int {
	n := 0
	for _, b := range u {
		n += b.Keys
	}
	return n
}

// A quotaChange adds a key to, or removes a key from, a bucket.
type quotaChange struct {
	bucket int64
	remove bool
	limit  int // maximum number of keys that the quota allows; unused for a removal

	retryAfter time.Duration // nonzero if the quota is exhausted
	err        error
	done       chan struct{} // closed once retryAfter and err are set
}

func (c *quotaChange) apply(u quotaUsage) quotaUsage {
	c.retryAfter = 0
	i, found := slices.BinarySearchFunc(u, c.bucket, func(b quotaBucket, until int64) int {
		return cmp.Compare(b.Until, until)
	})
	switch {
	case c.remove:
		if found && u[i].Keys > 0 {
			u[i].Keys--
		}
	case u.count() >= c.limit:
		// Cap the delay at one minute, because a key may be released before it expires and because
		// client SDKs ignore longer delays.
		c.retryAfter = min(max(time.Until(time.UnixMilli(u[0].Until)), time.Second), time.Minute)
	case found:
		u[i].Keys++
	default:
		u = slices.Insert(u, i, quotaBucket{c.bucket, 1})
	}
	return u
}

// writeQuota applies changes to a quota entry atomically.
func writeQuota(ctx context.Context, store driver.Store, quota driver.ID, changes ...*quotaChange) error {
	ttl := time.Millisecond
	for _, c := range changes {
		if !c.remove {
			ttl = max(ttl, time.Until(time.UnixMilli(c.bucket)))
		}
	}

	return driver.Update(ctx, store, quota, ttl, func(old driver.Entry) ([]byte, error) {
		var usage quotaUsage
		_ = json.Unmarshal(old.Data, &usage) // a missing or unreadable entry counts as empty
		usage = usage.prune(time.Now(), old.TTL)
		for _, c := range changes {
			usage = c.apply(usage)
		}
		return json.Marshal(usage)
	})
}

// A quotaWriter batches changes. It has at most one write in flight per quota, and changes that
// arrive during a write are combined into the next one.
type quotaWriter struct {
	store driver.Store

	mu sync.Mutex
	// changes waiting for the next write; a quota is in the map while a write is in flight
	pending map[driver.ID][]*quotaChange
}

// submit applies c and waits for the result.
func (w *quotaWriter) submit(ctx context.Context, quota driver.ID, c *quotaChange) error {
	c.done = make(chan struct{})
	w.mu.Lock()
	queued, writing := w.pending[quota]
	w.pending[quota] = append(queued, c)
	w.mu.Unlock()
	if !writing {
		go w.flush(quota)
	}
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// flush writes a quota's pending changes until none are left.
func (w *quotaWriter) flush(quota driver.ID) {
	for {
		w.mu.Lock()
		changes := w.pending[quota]
		if len(changes) == 0 {
			delete(w.pending, quota)
			w.mu.Unlock()
			return
		}
		w.pending[quota] = nil
		w.mu.Unlock()

		err := writeQuota(context.Background(), w.store, quota, changes...)
		for _, c := range changes {
			c.err = err
			close(c.done)
		}
	}
}

// acquireSlot counts a new claim against its scope's quota, if any. It runs only after the key has
// been claimed, so that replays do not need an extra round trip.
func (c *Claim) acquireSlot(ctx context.Context) *rejection.Rejection {
	// a claim that takes over a key inherits the previous claim's slot
	if c.slot.quota == "" || c.takenOver {
		return nil
	}

	change := &quotaChange{bucket: c.slot.bucket, limit: c.rule.MaxLiveKeysPerScope}
	err := c.ledger.quotas.submit(ctx, c.slot.quota, change)
	// If the write may or may not have been applied, assume that the key was counted and let the
	// request proceed.
	if errors.Is(err, driver.ErrInDoubt) {
		err = nil
	}
	if err == nil && change.retryAfter == 0 {
		return nil
	}

	c.slot = quotaSlot{}
	switch {
	case err != nil && c.rule.OnStoreFailure == policy.StorePassThrough:
		return nil // the request stays guarded, but its key is not counted
	case err != nil:
		c.inDoubt = true
		return StoreFailure(err).Rejection
	}

	c.inDoubt = c.Release(ctx) != nil
	r := rejection.New(rejection.TooManyKeys, "You have reached the limit of %d unexpired idempotency keys. The request was not forwarded. Retry with the same key after one of your earlier keys expires.", change.limit)
	r.RetryAfter = change.retryAfter
	return r
}

// freeSlot stops counting the key against the quota. If the store fails, the key is still
// counted until its original expiration time.
func (c *Claim) freeSlot(ctx context.Context) {
	// releasing a resend restores the unknown outcome, which keeps the slot
	if c.slot.quota != "" && c.replaces == nil {
		_ = c.ledger.quotas.submit(ctx, c.slot.quota, &quotaChange{bucket: c.slot.bucket, remove: true})
		c.slot = quotaSlot{}
	}
}
