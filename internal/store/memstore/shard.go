package memstore

import (
	"sync"
	"sync/atomic"

	"idemproxy/internal/store/driver"
)

// A shard is an independently locked partition of a Store.
type shard struct {
	usage    *usage
	now      func() int64 // called with mu held, so that time never goes backward for an entry
	mu       sync.RWMutex
	table    table
	earliest atomic.Int64 // earliest expiration time in the table
}

// clear empties the shard.
func (s *shard) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.table.items {
		s.usage.remove(h.size())
	}
	s.table = table{places: make(map[digest]int32)}
	s.noteEarliest()
}

// get returns the entry for id.
func (s *shard) get(id driver.ID, d digest) driver.Entry {
	s.mu.RLock()
	defer s.mu.RUnlock()
	h := s.table.find(d)
	return h.Entry(id, s.now())
}

// peek evaluates a Swap without applying it. On a conflict, it returns the current entry.
func (s *shard) look(id driver.ID, d digest, seen driver.Version, next driver.Entry) (driver.Entry, driver.Change) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	now, found := s.now(), s.table.find(d)
	_, change := found.Swap(now, seen, next)
	if change == driver.Conflict {
		return found.Entry(id, now), change
	}
	return driver.Entry{}, change
}

// swap applies a Swap. fits is false if the store has no capacity for a new entry.
func (s *shard) swap(id driver.ID, d digest, seen driver.Version, next driver.Entry) (found driver.Entry, change driver.Change, fits bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, old := s.now(), s.table.find(d)
	then, change := old.Swap(now, seen, next)
	place, there := s.table.places[d]
	switch {
	case change == driver.Conflict:
		return old.Entry(id, now), change, true
	case change == driver.Repeated:
		return found, change, true
	case change == driver.Put && old.Alive(now):
		s.replace(place, newItem(id, then))
		return found, change, true
	case there:
		s.remove(place)
	}
	return found, change, change == driver.Removed || s.add(d, newItem(id, then))
}

// add inserts a new item, or returns false if the store is full.
func (s *shard) add(d digest, h item) bool {
	if !s.usage.add(h.size()) {
		return false
	}
	s.table.add(d, h)
	s.noteEarliest()
	return true
}

func (s *shard) replace(place int32, h item) {
	s.usage.grow(h.size() - s.table.items[place].size())
	s.table.replace(place, h)
	s.noteEarliest()
}

func (s *shard) remove(place int32) {
	s.usage.remove(s.table.items[place].size())
	s.table.remove(place)
	s.noteEarliest()
}

// list examines up to limit of the first left items, or of all items if left is -1, and appends the
// matches to page. It also returns the number of items examined and the number remaining.
//
// It iterates backward so that deletions between pages cannot cause it to skip an item: a deletion
// only moves the last item to a lower slot.
func (s *shard) listSome(page []driver.Entry, only driver.State, left, limit int) ([]driver.Entry, int, int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	now, looked := s.now(), 0
	if left < 0 || left > len(s.table.items) {
		left = len(s.table.items)
	}
	for ; left > 0 && looked < limit; looked++ {
		left--
		h := &s.table.items[left]
		stored := h.stored()
		e := stored.Entry(driver.ID(h.id()), now)
		if e.State == driver.Free || only != driver.Free && e.State != only || !driver.IsListed(e.ID) {
			continue
		}
		if e.Size > driver.MaxListedData {
			e.Data = nil
		}
		page = append(page, e)
	}
	return page, looked, left
}

// expireBatch limits the number of expired entries deleted per lock acquisition.
const removedAtOnce = 32

// removeExpired deletes up to expireBatch expired entries, and reports whether it deleted any.
func (s *shard) removeExpired() bool {
	if s.earliest.Load() > s.now() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	n, now := 0, s.now()
	for ; n < removedAtOnce && s.table.earliest() <= now; n++ {
		s.remove(s.table.byExpiry[0])
	}
	return n > 0
}

func (s *shard) noteEarliest() { s.earliest.Store(s.table.earliest()) }

// usage tracks the total size of all shards against the store's limits.
type usage struct {
	maxEntries, maxBytes int64

	mu             sync.Mutex
	entries, bytes int64
}

// add accounts for a new entry, or returns false if it would exceed a limit.
func (u *usage) add(size int64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.entries >= u.maxEntries || u.bytes+size > u.maxBytes {
		return false
	}
	u.entries++
	u.bytes += size
	return true
}

// grow accounts for a change in an entry's size, regardless of the limits.
func (u *usage) grow(by int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.bytes += by
}

func (u *usage) remove(size int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.entries--
	u.bytes -= size
}
