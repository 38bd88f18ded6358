// Package memstore implements a size-limited, in-memory store. Its entries are lost when the
// process exits.
package memstore

import (
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"strconv"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/task"
)

// shards is the number of independently locked maps. It is large so that scanning one for expired
// entries is brief.
const shards = 1024

// Store is an in-memory driver.Store. When it is full, it rejects new IDs instead of evicting
// unexpired entries. Existing entries can still grow, so memory usage can exceed Config.MaxBytes
// by about half.
type Store struct {
	shards [shards]shard
	usage  usage
	start  time.Time       // origin of the store's monotonic millisecond clock
	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
}

// Callers find this optional interface by type assertion, which would miss a renamed method.
var _ driver.Meter = (*Store)(nil)

// Open returns an empty Store. The Store deletes expired entries every c.CleanupInterval until it
// is closed.
func Open(c Config) *Store {
	s := &Store{
		usage: usage{maxEntries: int64(c.MaxEntries), maxBytes: int64(c.MaxBytes.OrMemoryShare())},
		start: time.Now(),
	}
	for i := range s.shards {
		s.shards[i] = shard{usage: &s.usage, now: s.now, items: map[digest]item{}}
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.expireLoop(c.CleanupInterval)
	return s
}

// Swap implements driver.Store.
func (s *Store) Swap(
	ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry,
) (driver.Entry, bool, error) {
	if err := driver.CheckOpen(ctx, s.ctx.Err() != nil); err != nil {
		return driver.Entry{}, false, err
	}
	sh, d := s.shard(id)
	for nothingExpired := false; ; nothingExpired = !s.removeExpired(s.now()) {
		found, change, fits := sh.swap(id, d, expected, next)
		if fits {
			return found, change != driver.Conflict, nil
		}
		if nothingExpired {
			return driver.Entry{}, false, driver.NotApplied(driver.ErrFull)
		}
	}
}

// Get implements driver.Store.
func (s *Store) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	if err := driver.CheckOpen(ctx, s.ctx.Err() != nil); err != nil {
		return driver.Entry{}, err
	}
	sh, d := s.shard(id)
	return sh.get(id, d), nil
}

// List implements driver.Store. A page consists of whole shards, and the cursor is the next shard's
// index.
func (s *Store) List(
	ctx context.Context, filter driver.Filter, cursor string, limit int,
) ([]driver.Entry, string, error) {
	if err := driver.CheckOpen(ctx, s.ctx.Err() != nil); err != nil {
		return nil, "", err
	}
	n, err := strconv.Atoi(cmp.Or(cursor, "0"))
	if err != nil || n < 0 || n >= shards {
		return nil, "", driver.NotApplied(driver.ErrInvalidCursor)
	}
	var page []driver.Entry
	for ; n < shards; n++ {
		var examined int
		page, examined = s.shards[n].list(page, filter)
		limit -= examined
		if limit <= 0 && n+1 < shards {
			return page, strconv.Itoa(n + 1), nil
		}
	}
	return page, "", nil
}

// Usage implements driver.Meter. If the store is more than half full, Usage first deletes the
// expired entries, so that they do not cause a warning.
func (s *Store) Usage() []driver.Usage {
	entries, bytes := s.usage.totals()
	overHalf := entries > s.usage.maxEntries/2 || bytes > s.usage.maxBytes/2
	if overHalf && s.removeExpired(s.now()) {
		entries, bytes = s.usage.totals()
	}
	return []driver.Usage{
		{Limit: "max_entries", Used: entries, Max: s.usage.maxEntries, Remedy: "raise store.memory.max_entries (the restart empties this store)"},
		{Limit: "max_bytes", InBytes: true, Used: bytes, Max: s.usage.maxBytes, Remedy: "raise store.memory.max_bytes and the container's memory (the restart empties this store)"},
	}
}

// Close implements driver.Store. It discards all entries.
func (s *Store) Close() error {
	s.cancel()
	s.removeExpired(math.MaxInt64)
	return nil
}

// removeExpired deletes the entries that have expired at the given time, and reports whether there
// were any.
func (s *Store) removeExpired(now int64) bool {
	removed := false
	for i := range s.shards {
		removed = s.shards[i].removeExpired(now) || removed
	}
	return removed
}

// expireLoop deletes expired entries periodically until the store is closed.
func (s *Store) expireLoop(interval time.Duration) {
	for task.Sleep(s.ctx, interval) {
		s.removeExpired(s.now())
	}
}

// shard returns the shard for id, along with the ID's digest.
func (s *Store) shard(id driver.ID) (*shard, digest) {
	d := digestOf([]byte(id))
	return &s.shards[binary.BigEndian.Uint16(d[:])%shards], d
}

func (s *Store) now() int64 { return time.Since(s.start).Milliseconds() }
