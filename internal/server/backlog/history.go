package backlog

import (
	"slices"
	"time"
)

// maxHistory limits the arrivals that a Queue remembers, to less than 1 MiB.
const maxHistory = 4096

// An Arrival is the first request for a key that has been delayed.
type Arrival struct {
	key  string
	time time.Time
	gap  time.Duration // from its turn to the next one; 0 until a later key has arrived
}

// A history holds the latest arrivals, including those that are not in the queue yet or have left it. The pace
// therefore doesn't depend on the order in which requests notice the end of an outage.
type history struct {
	arrivals []*Arrival          // oldest first
	pending  map[string]*Arrival // by key, until its first turn
}

// Delay notes that a request for key, which arrived at the given time, has to wait. A retry gets the Arrival of
// the key's first request. Otherwise, clients that time out would multiply the rate of arrivals, and thus the pace.
func (q *Queue) Delay(key string, arrived time.Time) *Arrival {
	q.mu.Lock()
	defer q.mu.Unlock()
	a := q.history.pending[key]
	if a == nil {
		a = &Arrival{key: key, time: arrived}
		q.history.add(a)
	}
	return a
}

func (h *history) add(a *Arrival) {
	if h.pending == nil {
		h.pending = map[string]*Arrival{}
	}
	if len(h.arrivals) == maxHistory {
		delete(h.pending, h.arrivals[0].key)
		h.arrivals = h.arrivals[1:]
	}
	i, _ := slices.BinarySearchFunc(h.arrivals, a, (*Arrival).compare)
	if i > 0 {
		h.arrivals[i-1].precede(a)
	}
	if i < len(h.arrivals) {
		a.precede(h.arrivals[i])
	}
	h.arrivals = slices.Insert(h.arrivals, i, a)
	h.pending[a.key] = a
}

func (a *Arrival) compare(other *Arrival) int { return a.time.Compare(other.time) }

// precede sets a's gap, given the arrival that follows it.
func (a *Arrival) precede(next *Arrival) { a.gap = min(next.time.Sub(a.time)/speedup, maxGap) }
