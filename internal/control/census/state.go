package census

import (
	"encoding/json"
	"time"

	"idemproxy/internal/store/driver"
)

// A state is the content of the shared entry.
type state struct {
	result Summary          // its Routes are nil until a scan has finished
	cursor string           // of the running scan's next page
	found  map[string]Count // by the running scan so far
	seen   map[uint64]bool  // see tally
}

// maxStoredSeen limits the size of the entry, which all instances poll. If a scan has found more
// keys, and List starts over for its successor, they are counted twice until the next scan.
const maxStoredSeen = 500

// storedState is the stored form of a state.
type storedState struct {
	Result map[string]storedCount `json:"result"`
	Cursor string                 `json:"cursor,omitempty"`
	Found  map[string]storedCount `json:"found,omitempty"`
	Seen   map[uint64]bool        `json:"seen,omitempty"`
}

// storedCount is the stored form of a Count. It holds an age instead of a time, so that the
// instances' clocks don't have to agree.
type storedCount struct {
	Keys int           `json:"keys"`
	Age  time.Duration `json:"age_ns"` // at the time when the entry's TTL was last set
}

func (s state) encode() []byte {
	if len(s.seen) > maxStoredSeen {
		s.seen = nil
	}
	store := func(c Count) storedCount { return storedCount{c.Keys, s.result.Finished.Sub(c.Oldest)} }
	// strings and integers always encode
	data, _ := json.Marshal(storedState{convert(s.result.Routes, store), s.cursor, convert(s.found, store), s.seen})
	return data
}

// decode returns the state in e. If e is unreadable, the state has neither a result nor a running
// scan.
func decode(e driver.Entry) state {
	var stored storedState
	if json.Unmarshal(e.Data, &stored) != nil {
		stored = storedState{}
	}
	finished := time.Now().Add(e.TTL - retention)
	load := func(c storedCount) Count { return Count{c.Keys, finished.Add(-c.Age)} }
	return state{
		Summary{finished, convert(stored.Result, load)}, stored.Cursor, convert(stored.Found, load), stored.Seen,
	}
}

// convert applies f to each route's count. It returns nil only if counts is nil.
func convert[From, To any](counts map[string]From, f func(From) To) map[string]To {
	if counts == nil {
		return nil
	}
	converted := make(map[string]To, len(counts))
	for route, count := range counts {
		converted[route] = f(count)
	}
	return converted
}
