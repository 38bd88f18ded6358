package proxy

import (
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

	// A missedShare holds at most maxMissedTotal bytes, and at most one part in freeSpaceParts of
	// the store's free space. Other instances may take as much before this one sees their usage.
	maxMissedTotal = 32 << 20
	freeSpaceParts = 5
)

// A missedShare limits the space that an instance's missed responses take in the store. It is safe
// for concurrent use.
type missedShare struct {
	mu       sync.Mutex
	reserved int64
}

// reserve reserves as many bytes as it can within limit, up to most, and returns their number. If
// fewer than least are available, it reserves nothing.
func (m *missedShare) reserve(limit, least, most int64) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	size := min(most, limit-m.reserved)
	if size < least {
		return 0
	}
	m.reserved += size
	return size
}

func (m *missedShare) release(size int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reserved -= size
}

// missedShareFor returns the share for a missed response, and its current limit in bytes. Clients
// that are still connected have a separate, smaller share, so that double clicks take no space from
// the clients that have really left.
func (p *Proxy) missedShareFor(connected bool) (*missedShare, int64) {
	limit := int64(maxMissedTotal)
	if meter, ok := p.options.Store.(driver.Meter); ok {
		for _, u := range meter.Usage() {
			if u.InBytes {
				limit = min(limit, (u.Max-u.Used)/freeSpaceParts)
			}
		}
	}
	if connected {
		return &p.awaited, limit - limit/3
	}
	return &p.missed, limit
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
	share, limit := e.proxy.missedShareFor(connected)
	e.missedBytes = share.reserve(limit, size, most)
	e.missedShare = share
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
	share := e.missedShare
	used := min(length, e.missedBytes)
	share.release(e.missedBytes - used)
	time.AfterFunc(missedResponseTTL, func() { share.release(used) })
}
