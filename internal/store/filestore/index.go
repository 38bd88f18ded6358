package filestore

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"sync"

	"idemproxy/internal/budget"
	"idemproxy/internal/store/driver"
)

// indexBytesPerID is the memory that the index needs for one ID just after its maps have grown.
const indexBytesPerID = 96

// indexCapacity returns the number of IDs that fit in the index's share of the memory.
func indexCapacity() int64 { return budget.Current().FileIndex() / indexBytesPerID }

// A digest is a 128-bit hash of an ID, used as a key in the index. Unlike a string, it contains no
// pointer, so the garbage collector does not have to scan millions of keys.
type digest [16]byte

func digestOf(id driver.ID) digest {
	sum := sha256.Sum256([]byte(id))
	return digest(sum[:])
}

// A position identifies an ID's current entry in the file.
type position struct {
	number uint64 // entry number in the file, or 0 if the ID has no entry
	expiry int64
}

// An index maps IDs to their positions. It reflects only committed transactions.
type index struct {
	mu     sync.RWMutex
	shards [256]map[digest]position // sharded so that a full scan holds the lock only briefly
}

func (x *index) find(d digest) position {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.shards[d[0]][d]
}

func (x *index) update(changed map[digest]position) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for d, p := range changed {
		x.put(d, p)
	}
}

func (x *index) put(d digest, p position) {
	shard := &x.shards[d[0]]
	switch {
	case p.number == 0:
		delete(*shard, d)
	case *shard == nil:
		*shard = map[digest]position{d: p}
	default:
		(*shard)[d] = p
	}
}

// size returns the number of indexed IDs.
func (x *index) size() (n uint64) {
	for i := range x.shards {
		n += uint64(len(x.shards[i]))
	}
	return n
}

// An expiredEntry identifies an entry that will be deleted unless it is replaced first.
type expiredEntry struct {
	digest digest
	number uint64
}

// expired returns the expired entries in file order.
func (x *index) expired(now int64) []expiredEntry {
	var found []expiredEntry
	for i := range x.shards {
		x.mu.RLock()
		for d, p := range x.shards[i] {
			if now >= p.expiry {
				found = append(found, expiredEntry{d, p.number})
			}
		}
		x.mu.RUnlock()
	}
	slices.SortFunc(found, func(a, b expiredEntry) int { return cmp.Compare(a.number, b.number) })
	return found
}
