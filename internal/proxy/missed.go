package proxy

import (
	"math"
	"net/http"
	"sync"
	"time"

	"idemproxy/internal/store/driver"
)

// A missed response exceeds the default of max_response_body, and arrives after its client has
// left. Only a retry can still receive it, so its body is kept for a few minutes. The key stays
// completed after that, and a retry gets response_not_stored.
//
// Some gateways hide a disconnect, and a phone that loses its network reports none, so a duplicate
// that waits for the response counts as a sign that the client has left. After a double click that
// sign is wrong, and the client must get its response as if nothing were kept; see protectClient.
//
// An explicit max_response_body remains a strict limit. Without a shared limit on missed responses,
// a storm of timeouts could fill the store. With one that ignored the free space, a few instances
// could fill a small Redis.

const (
	maxMissedResponse = 10 << 20 // bytes
	missedResponseTTL = 3 * time.Minute

	// An instance stores at most maxMissedTotal bytes for clients that have disconnected. Connected
	// clients have a separate limit, maxAwaitedTotal, so that double clicks can't use that space.
	maxMissedTotal  = 32 << 20
	maxAwaitedTotal = 22 << 20
	// All missed responses use at most one part in freeSpaceParts of the store's free space.
	// Other instances may take as much before this one sees their usage.
	freeSpaceParts = 5
)

// A missedShare limits the space that an instance's missed responses take in the store. It is safe
// for concurrent use.
type missedShare struct {
	mu       sync.Mutex
	reserved int64
	awaited  int64 // the part of reserved whose clients were still connected
}

// reserve reserves as many bytes as it can, up to most, and returns their number. If fewer than
// least are available, it reserves nothing. In a small store, a client that is still connected
// leaves a third of the space to the clients that have really left.
func (m *missedShare) reserve(store driver.Store, least, most int64, connected bool) int64 {
	space := int64(math.MaxInt64)
	if meter, ok := store.(driver.Meter); ok {
		for _, u := range meter.Usage() {
			if u.InBytes {
				space = min(space, (u.Max-u.Used)/freeSpaceParts)
			}
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	available := min(maxMissedTotal-(m.reserved-m.awaited), space-m.reserved)
	if connected {
		available = min(maxAwaitedTotal-m.awaited, space-space/3-m.reserved)
	}
	if available < least {
		return 0
	}
	size := min(most, available)
	m.add(size, connected)
	return size
}

func (m *missedShare) release(size int64, connected bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.add(-size, connected)
}

// add changes the reservations by size. m.mu must be held.
func (m *missedShare) add(size int64, connected bool) {
	m.reserved += size
	if connected {
		m.awaited += size
	}
}

// reserveMissed reports whether res is a missed response that fits in this instance's share of the
// store, and reserves its size. read is the number of bytes that were already read from the body.
// After a true result, the caller must record res with recordStream.
func (e *execution) reserveMissed(res *http.Response, read int) bool {
	rule := e.route.rule
	size := max(res.ContentLength, int64(read))
	if !rule.ExceedsResponseLimit(size) || rule.MaxResponseBodySet || size > maxMissedResponse {
		return false
	}
	connected := e.r.Context().Err() == nil
	if connected && !e.claim.IsAwaited() {
		return false
	}

	// Assume the largest size until the body ends. If responses reserved as they grew, they could
	// all run out halfway.
	most := size
	if res.ContentLength < 0 {
		most = maxMissedResponse
	}
	e.missedBytes = e.proxy.missed.reserve(e.proxy.options.Store, size, most, connected)
	e.missedConnected = connected
	if e.missedBytes == 0 {
		return false
	}
	e.claim.SetPartTTL(missedResponseTTL)
	return true
}

// protectClient prepares the recording of a missed response for a client that may still want it,
// and reports whether this is such a response; see recorder.Options.ReadAhead.
func (e *execution) protectClient() (readAhead bool) {
	if e.missedBytes == 0 || e.r.Context().Err() != nil {
		return false
	}
	// A slow client is disconnected when others need the memory that is charged to it. This client
	// would need none if its response were only relayed.
	memory := e.memory.Bodies()
	*memory = memory.Detach()
	return true
}

// releaseMissed ends the reservation of a missed response, if there is one. The part that the body
// has used, whose size is length, stays reserved until the body expires.
func (e *execution) releaseMissed(length int64) {
	if e.missedBytes == 0 {
		return
	}
	share := &e.proxy.missed
	connected := e.missedConnected
	used := min(length, e.missedBytes)
	share.release(e.missedBytes-used, connected)
	time.AfterFunc(missedResponseTTL, func() { share.release(used, connected) })
}
