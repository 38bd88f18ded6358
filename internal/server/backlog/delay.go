package backlog

import (
	"cmp"
	"sync"
	"time"
)

// A key's time limit in the queue depends only on its own delay, so no other request can extend it.
// A common limit would release all remaining keys together.
const (
	// waitFactor is the ratio of that limit to the delay. The keys that reach it add an eighth to
	// the usual load.
	waitFactor = 8
	// maxExtraWait is how much the limit may exceed the delay, so that a pause of 15s fits a
	// gateway's timeout of 60s.
	maxExtraWait = 25 * time.Second
	// fixedWait is the limit if the window is fixed, and in a Limiter.
	fixedWait = 30 * time.Second
)

// A Delay divides the time for which a key has waited into two parts: blocked by an outage or a
// pause, and queued for a turn. The zero value means that nothing has delayed the key.
type Delay struct {
	since       time.Time
	queuedSince time.Time     // zero while the key is blocked
	queued      time.Duration // before queuedSince
}

// IsZero reports whether nothing has delayed the key.
func (d *Delay) IsZero() bool { return d.since.IsZero() }

// Since returns when the key began to wait.
func (d *Delay) Since() time.Time { return d.since }

// Block notes that the key waits for something other than a turn. If that is its first wait, it
// counts from began.
func (d *Delay) Block(began time.Time) {
	d.since = cmp.Or(d.since, began)
	if !d.queuedSince.IsZero() {
		d.queued += time.Since(d.queuedSince)
		d.queuedSince = time.Time{}
	}
}

// Join adds a request for the key to q, and returns its Turn and the time at which it must stop
// waiting.
func (d *Delay) Join(q *Queue) (_ *Turn, deadline time.Time) {
	deadline = d.enqueue(q)
	return q.Join(d.since), deadline
}

// enqueue notes that the key waits for a turn in q, and returns when it must stop waiting.
func (d *Delay) enqueue(q *Queue) (deadline time.Time) {
	d.queuedSince = cmp.Or(d.queuedSince, time.Now())
	d.since = cmp.Or(d.since, d.queuedSince)
	limit := fixedWait
	if !q.fixed {
		blocked := d.queuedSince.Sub(d.since) - d.queued
		limit = min(waitFactor*blocked, blocked+maxExtraWait)
	}
	return d.queuedSince.Add(limit - d.queued)
}

// maxDelays limits a DelayCache to about 1.5 MiB.
const maxDelays = 4096

// A DelayCache passes a key's Delay from one request to its retry. Otherwise, the retries of
// impatient clients would look like new keys, skip the queue, and multiply the load just after an
// outage. The zero value is an empty cache. It is safe for concurrent use.
type DelayCache struct {
	mu      sync.Mutex
	entries map[string]cachedDelay
}

type cachedDelay struct {
	Delay
	expiry *time.Timer
}

// Get returns the Delay of key, or the zero Delay.
func (c *DelayCache) Get(key string) Delay {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[key].Delay
}

// Set stores d for ttl. A full cache ignores new keys.
func (c *DelayCache) Set(key string, d Delay, ttl time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil {
		c.entries = map[string]cachedDelay{}
	}
	c.remove(key)
	if len(c.entries) < maxDelays {
		c.entries[key] = cachedDelay{d, time.AfterFunc(ttl, func() { c.Delete(key) })}
	}
}

// Delete forgets key.
func (c *DelayCache) Delete(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(key)
}

func (c *DelayCache) remove(key string) {
	if e, ok := c.entries[key]; ok {
		e.expiry.Stop()
		delete(c.entries, key)
	}
}
