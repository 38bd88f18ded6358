package memstore

import (
	"container/heap"
	"crypto/sha256"
	"math"

	"idemproxy/internal/store/driver"
)

// entryOverhead is what an entry costs besides its ID, its token and its data, in bytes: its
// item, its places in the map and in the heap, their spare room, and the allocator's rounding.
const entryOverhead = 256

// An item is an entry as a table keeps it. The garbage collector follows every pointer of
// every entry again and again, while requests wait: this is the only one.
type item struct {
	bytes            []byte // ID, token and data; readers have them too, so they never change
	leaseEnd, expiry int64
	heapIndex        int32
	idLength         uint16
	tokenLength      uint8
	state            driver.State
}

func newItem(id driver.ID, h driver.Stored) item {
	b := make([]byte, 0, len(id)+len(h.Token)+len(h.Data))
	b = append(append(append(b, id...), h.Token...), h.Data...)
	return item{bytes: b, leaseEnd: h.LeaseEnd, expiry: h.Expiry, idLength: uint16(len(id)), tokenLength: uint8(len(h.Token)), state: h.State}
}

func (h *item) id() []byte { return h.bytes[:h.idLength] }

func (h *item) stored() driver.Stored {
	data := int(h.idLength) + int(h.tokenLength)
	return driver.Stored{State: h.state, Token: driver.Token(h.bytes[h.idLength:data]), LeaseEnd: h.leaseEnd, Expiry: h.expiry, Data: h.bytes[data:]}
}

// size is what the entry costs, in bytes.
func (h *item) size() int64 { return int64(len(h.bytes)) + entryOverhead }

// A digest stands for an ID. It has no pointer.
type digest [sha256.Size]byte

func digestOf(id []byte) digest { return sha256.Sum256(id) }

// A table has the entries of a shard. A place is an index of items.
type table struct {
	items    []item
	places   map[digest]int32
	byExpiry []int32 // places, as a heap (container/heap): what expires first is on top
}

// find returns what an ID has, which may have expired; the zero Stored if there is nothing.
func (t *table) find(d digest) driver.Stored {
	if place, there := t.places[d]; there {
		return t.items[place].stored()
	}
	return driver.Stored{}
}

// earliest is when the first item expires.
func (t *table) earliest() int64 {
	if len(t.byExpiry) == 0 {
		return math.MaxInt64
	}
	return t.items[t.byExpiry[0]].expiry
}

func (t *table) add(d digest, h item) {
	t.places[d] = int32(len(t.items))
	t.items = append(t.items, h)
	heap.Push(t, nil)
}

func (t *table) replace(place int32, h item) {
	h.heapIndex = t.items[place].heapIndex
	t.items[place] = h
	heap.Fix(t, int(h.heapIndex))
}

// remove removes an item. The last one gets its place.
func (t *table) remove(place int32) {
	heap.Remove(t, int(t.items[place].heapIndex))
	delete(t.places, digestOf(t.items[place].id()))
	last := len(t.items) - 1
	if int(place) != last {
		moved := t.items[last]
		t.items[place], t.places[digestOf(moved.id())], t.byExpiry[moved.heapIndex] = moved, place, place
	}
	t.items[last] = item{}
	t.items = t.items[:last]
}

// Len implements heap.Interface.
func (t *table) Len() int { return len(t.byExpiry) }

// Less implements heap.Interface.
func (t *table) Less(i, j int) bool {
	return t.items[t.byExpiry[i]].expiry < t.items[t.byExpiry[j]].expiry
}

// Swap implements heap.Interface.
func (t *table) Swap(i, j int) {
	t.byExpiry[i], t.byExpiry[j] = t.byExpiry[j], t.byExpiry[i]
	t.items[t.byExpiry[i]].heapIndex, t.items[t.byExpiry[j]].heapIndex = int32(i), int32(j)
}

// Push implements heap.Interface. It takes the last item.
func (t *table) Push(any) {
	i := len(t.items) - 1
	t.items[i].heapIndex = int32(i)
	t.byExpiry = append(t.byExpiry, int32(i))
}

// Pop implements heap.Interface.
func (t *table) Pop() any {
	t.byExpiry = t.byExpiry[:len(t.byExpiry)-1]
	return nil
}
