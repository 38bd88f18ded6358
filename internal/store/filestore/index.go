package filestore

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"sync"

	"idemproxy/internal/store/driver"
)

// A digest stands for an ID in memory. It has no pointer, so that the garbage collector
// need not look at millions of them.
type digest [sha256.Size]byte

func digestOf(id driver.ID) digest { return sha256.Sum256([]byte(id)) }

// A place is where the file has the entry of an ID.
type place struct {
	number uint64 // 0 if there is none
	expiry int64
}

// An index knows the place of each ID. All that it knows is on disk.
type index struct {
	mu    sync.RWMutex
	parts [256]map[digest]place // so that nobody waits for a look at all of them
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

// size is how many IDs have a place.
func (x *index) size() (n uint64) {
	for i := range x.parts {
		n += uint64(len(x.parts[i]))
	}
	return n
}

// An expired entry is to be removed, if it is still in its place.
type expired struct {
	digest digest
	number uint64
}

// expired returns what has expired, in the order of the file.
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
