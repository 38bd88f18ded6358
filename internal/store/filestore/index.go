package filestore

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"sync"

	"idemproxy/internal/store/driver"
)

// A digest represents an ID in the index. Unlike a string, it contains no pointer, so the garbage
// collector does not have to scan millions of them.
type digest [sha256.Size]byte

func digestOf(id driver.ID) digest { return sha256.Sum256([]byte(id)) }

// A location identifies an ID's current entry in the file.
type place struct {
	number uint64 // 0 if the ID has no entry
	expiry int64
}

// An index maps IDs to their locations. It reflects only committed transactions.
type index struct {
	mu    sync.RWMutex
	parts [256]map[digest]place // sharded so that a full scan holds the lock only briefly
}

func (x *index) find(d digest) place {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.parts[d[0]][d]
}

func (x *index) update(changed map[digest]place) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for d, p := range changed {
		x.put(d, p)
	}
}

func (x *index) put(d digest, p place) {
	part := &x.parts[d[0]]
	switch {
	case p.number == 0:
		delete(*part, d)
	case *part == nil:
		*part = map[digest]place{d: p}
	default:
		(*part)[d] = p
	}
}

// size returns the number of indexed IDs.
func (x *index) size() (n uint64) {
	for i := range x.parts {
		n += uint64(len(x.parts[i]))
	}
	return n
}

// An expiredEntry is scheduled for deletion, unless it is replaced first.
type expired struct {
	digest digest
	number uint64
}

// expired returns the expired entries in file order.
func (x *index) expired(now int64) []expired {
	var found []expired
	for i := range x.parts {
		x.mu.RLock()
		for d, p := range x.parts[i] {
			if now >= p.expiry {
				found = append(found, expired{d, p.number})
			}
		}
		x.mu.RUnlock()
	}
	slices.SortFunc(found, func(a, b expired) int { return cmp.Compare(a.number, b.number) })
	return found
}
