package outage

import (
	"cmp"
	"hash/maphash"
	"strings"
	"sync/atomic"
	"time"

	"idemproxy/internal/upstream"
)

// Clients choose the Host, so the table of hosts is limited. Hosts on which no request has
// succeeded may be made up, so together they may fill at most half of the table.
const (
	maxHosts         = 256
	maxUnservedHosts = maxHosts / 2
	maxHostLength    = 253 + len(":65535") // RFC 1035, section 2.3.4
)

// A servedSet remembers the target of each host's latest successful request. It has a fixed size
// and takes no lock, because every success updates it. If two hosts hash to the same slot, the set
// remembers the more recent one.
type servedSet struct {
	seed    maphash.Seed
	targets [1024]atomic.Pointer[upstream.Target]
	latest  atomic.Pointer[upstream.Target] // of any host; nil until a request has succeeded
}

func (s *servedSet) slot(name string) *atomic.Pointer[upstream.Target] {
	return &s.targets[maphash.String(s.seed, name)%uint64(len(s.targets))]
}

func (s *servedSet) add(t upstream.Target) {
	if len(t.Host) > maxHostLength {
		return
	}
	slot := s.slot(t.Host)
	stored := slot.Load()
	if stored == nil || *stored != t {
		stored = new(t)
		stored.Host = strings.Clone(t.Host) // it may be part of a long request line
		slot.Store(stored)
	}
	if s.latest.Load() != stored {
		s.latest.Store(stored)
	}
}

// get returns the target of the named host's latest success, or nil.
func (s *servedSet) get(name string) *upstream.Target {
	if t := s.slot(name).Load(); t != nil && t.Host == name {
		return t
	}
	return nil
}

// nearest returns the target of the latest success on t's host, or else on any host, because a
// client may have made up t. If no request has succeeded, it returns t.
func (s *servedSet) nearest(t upstream.Target) upstream.Target {
	return *cmp.Or(s.get(t.Host), s.latest.Load(), &t)
}

func (s *servedSet) has(name string) bool { return s.get(name) != nil }

// mayBeGenuine reports whether a request has succeeded on h, which shows that a client has not made
// the host up. Other hosts are left out of logs and health conditions. Until the instance's first
// success, every host qualifies.
func (d *Detector) mayBeGenuine(h *host) bool {
	return d.served.has(h.target.Host) || d.served.latest.Load() == nil
}

// track returns the entry for t's host, and creates it if necessary. It returns nil if the name is
// too long, or if the table is full and no entry can be evicted. d.mu must be held.
func (d *Detector) track(t upstream.Target) *host {
	if h := d.hosts[t.Host]; h != nil || len(t.Host) > maxHostLength {
		return h
	}
	served := d.served.has(t.Host)
	full := len(d.hosts) >= maxHosts || !served && d.countUnserved() >= maxUnservedHosts
	if full && !d.evict(served) {
		return nil
	}
	h := &host{target: t, lastUsed: time.Now(), probed: make(chan struct{})}
	d.hosts[t.Host] = h
	d.used.Store(true)
	return h
}

func (d *Detector) countUnserved() (n int) {
	for name := range d.hosts {
		if !d.served.has(name) {
			n++
		}
	}
	return n
}

// evict removes the least recently used host that is idle, and reports whether there was one. d.mu
// must be held.
func (d *Detector) evict(evenIfServed bool) bool {
	var oldest *host
	for _, h := range d.hosts {
		protected := !evenIfServed && d.served.has(h.target.Host)
		if h.waiters > 0 || h.probes > 0 || protected {
			continue
		}
		if oldest == nil || h.lastUsed.Before(oldest.lastUsed) {
			oldest = h
		}
	}
	if oldest != nil {
		delete(d.hosts, oldest.target.Host)
	}
	return oldest != nil
}
