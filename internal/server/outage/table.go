package outage

import (
	"hash/maphash"
	"sync/atomic"
)

// Clients choose the Host, so the table of hosts is limited. A host that the service has never served may be
// made up, and gets only a small part of it.
const (
	maxHosts         = 256
	maxUnservedHosts = 16
	maxHostLength    = 253 + len(":65535") // RFC 1035, section 2.3.4
)

// A servedSet remembers the hosts on which a request has succeeded. It has a fixed size and takes no lock,
// because every request adds to it. A host may displace another until that one's next success.
type servedSet struct {
	seed   maphash.Seed
	hashes [1024]atomic.Uint64
	any    atomic.Bool
}

func (s *servedSet) slot(name string) (*atomic.Uint64, uint64) {
	hash := maphash.String(s.seed, name)
	return &s.hashes[hash%uint64(len(s.hashes))], hash
}

func (s *servedSet) add(name string) {
	if slot, hash := s.slot(name); slot.Load() != hash {
		slot.Store(hash)
		s.any.Store(true)
	}
}

func (s *servedSet) has(name string) bool {
	slot, hash := s.slot(name)
	return slot.Load() == hash
}

// isReal reports whether h is worth an operator's attention. On a new instance, every host is.
func (d *Detector) isReal(h *host) bool { return d.served.has(h.name) || !d.served.any.Load() }

// track returns the entry of the named host, which it adds if possible. Otherwise, it returns nil. d.mu must be held.
func (d *Detector) track(name string) *host {
	if h := d.hosts[name]; h != nil || len(name) > maxHostLength {
		return h
	}
	limit, served := maxUnservedHosts, d.served.has(name)
	if served {
		limit = maxHosts
	}
	if len(d.hosts) >= limit && !d.evict(served) {
		return nil
	}
	h := &host{name: name, probed: make(chan struct{})}
	d.hosts[name] = h
	return h
}

// evict removes the least recently used host that is idle, and reports whether there was one. d.mu must be held.
func (d *Detector) evict(evenIfServed bool) bool {
	var oldest *host
	for _, h := range d.hosts {
		protected := !evenIfServed && d.served.has(h.name)
		if h.waiters > 0 || h.probes > 0 || protected {
			continue
		}
		if oldest == nil || h.lastUsed.Before(oldest.lastUsed) {
			oldest = h
		}
	}
	if oldest != nil {
		delete(d.hosts, oldest.name)
	}
	return oldest != nil
}
