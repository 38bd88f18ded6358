package memstore

import (
	"container/heap"
	"crypto/sha256"
	"math"

	"idemproxy/internal/store/driver"
)

// entryOverhead estimates the bytes that an entry uses besides its ID, token and data: the item,
// its map and heap slots, their spare capacity, and allocator rounding.
const entryOverhead = 256

// An item is the compact form of an entry. It contains a single pointer, because the garbage
// collector's work, and with it request latency, grows with the number of pointers.
type item struct {
	bytes            []byte // ID, token and data; immutable because readers share it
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

// size returns the number of bytes that the item counts toward Config.MaxBytes.
func (h *item) size() int64 { return int64(len(h.bytes)) + entryOverhead }

// A digest is a pointer-free map key for an ID.
type digest [sha256.Size]byte

func digestOf(id []byte) digest { return sha256.Sum256(id) }

// A table holds a shard's entries. A slot is an index into items.
type table struct {
	items    []item
	places   map[digest]int32
	byExpiry []int32 // min-heap of slots, ordered by expiration time
}

// find returns the entry for d, even if it has expired, or the zero Stored if there is none.
func (t *table) find(d digest) driver.Stored {
	if place, there := t.places[d]; there {
		return t.items[place].stored()
	}
	return driver.Stored{}
}

// earliest returns the earliest expiration time, or math.MaxInt64 if the table is empty.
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

// remove deletes the item in slot, and moves the last item into the gap.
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

// Push implements heap.Interface. It ignores its argument and pushes the slot of the last item.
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
