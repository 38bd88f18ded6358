// Package outage detects that the upstream is down, so that new keys can wait instead of being claimed.
//
// A gateway without a backend accepts requests and answers 502, and each such answer leaves an unknown outcome.
// Counting these failures would let one client's bad requests stop all others. A failure therefore only starts
// a probe, which has nothing from the client but its Host, and only a failed probe makes new keys wait.
package outage

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"idemproxy/internal/task"
)

// Clients choose the Host, so the table of hosts is limited.
const (
	maxHosts      = 256
	maxHostLength = 253 + len(":65535") // RFC 1035, section 2.3.4
)

// Options configures a Detector.
type Options struct {
	// Probe returns an error if the upstream does not serve the given Host. If it is nil, nothing is detected.
	Probe func(ctx context.Context, host string) error
	// DefaultPath means that the probe requests "/", which may fail while the service works.
	DefaultPath bool
	Serving     context.Context // probes stop when it is done
	Background  *task.Group
	Log         *zap.Logger
}

// A Detector tracks, for each Host, whether the upstream is down. It is safe for concurrent use.
type Detector struct {
	options Options
	hints   *zap.Logger // sampled to one line a minute for each message
	used    atomic.Bool // a request has failed; until then, no request takes the lock

	mu    sync.Mutex
	hosts map[string]*host // hosts on which a request has failed
}

// NewDetector returns a Detector that considers every host to be up.
func NewDetector(o Options) *Detector {
	return &Detector{options: o, hosts: map[string]*host{}, hints: zap.New(zapcore.NewSamplerWithOptions(o.Log.Core(), time.Minute, 1, 0))}
}

// Failed reports that a guarded request for the named host has left an unknown outcome. It does not block.
func (d *Detector) Failed(name string) {
	if d.options.Probe == nil || len(name) > maxHostLength {
		return
	}
	d.used.Store(true)
	d.mu.Lock()
	defer d.mu.Unlock()
	h := d.hosts[name]
	if h == nil {
		if len(d.hosts) >= maxHosts && !d.evict() {
			return
		}
		h = &host{name: name}
		d.hosts[name] = h
	}
	if h.countFailure() {
		d.probe(h)
	}
}

// evict removes the least recently used host that is idle, and reports whether there was one. d.mu must be held.
func (d *Detector) evict() bool {
	var oldest *host
	for _, h := range d.hosts {
		if h.waiters > 0 || h.probing != nil {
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

// update calls f with d.mu held if a request has failed on the named host.
func (d *Detector) update(name string, f func(*host)) {
	if !d.used.Load() {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if h := d.hosts[name]; h != nil {
		h.lastUsed = time.Now()
		f(h)
	}
}

// Succeeded reports that the service has handled a guarded request that was sent at the given time.
func (d *Detector) Succeeded(name string, sent time.Time) {
	d.update(name, func(h *host) {
		h.failures = 0
		if h.state == down && d.options.DefaultPath && sent.After(h.since) {
			h.ignoreProbe()
		}
		if h.state == ignoring {
			d.probe(h)
		}
	})
}

// MustWait reports whether a new key for the named host must call Await before it is claimed.
func (d *Detector) MustWait(name string) (must bool) {
	d.update(name, func(h *host) { must = h.state == down || h.probeGrace() > 0 })
	return must
}

// A Waiter is the kind of request that waits for the upstream.
type Waiter int

const (
	// NewKey waits only briefly for the first probe's result, and may be let through as a trial.
	NewKey Waiter = iota
	// Retry is the proxy's own retry of a request that has just failed. It waits for the first probe's result.
	Retry
)

// Await waits until a request for the named host may be forwarded, and reports whether it may. It keeps probing
// meanwhile. If ctx is done first, a new key may still be forwarded unless a probe has failed.
func (d *Detector) Await(ctx context.Context, name string, w Waiter) bool {
	var h *host
	d.update(name, func(found *host) {
		h = found
		h.waiters++ // prevents its eviction
	})
	if h == nil {
		return true
	}
	defer d.update(name, func(h *host) { h.waiters-- })
	for hasWaited := false; ; hasWaited = true {
		d.mu.Lock()
		delay, probed := d.delay(ctx, h, w, hasWaited), h.probing
		d.mu.Unlock()
		if delay <= 0 || ctx.Err() != nil {
			return delay <= 0
		}
		select {
		case <-probed:
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

// delay returns how long a waiter must sleep before it asks again, or at most 0 if it may proceed. The end of a
// probe also wakes it. d.mu must be held.
func (d *Detector) delay(ctx context.Context, h *host, w Waiter, hasWaited bool) time.Duration {
	switch {
	case h.state == down:
		d.probe(h)
		mayBeTrial := w == NewKey && d.options.DefaultPath && ctx.Err() == nil
		if mayBeTrial && h.takeTrial() {
			return 0
		}
		return probeInterval / 2
	case hasWaited && w == NewKey: // a series of probes that pass must not delay it again
		return 0
	case w == NewKey && ctx.Err() == nil:
		return h.probeGrace()
	case w == Retry && h.probing != nil && h.state == up:
		return time.Minute // longer than any probe
	default:
		return 0
	}
}

// probe starts a probe of h, unless one is running or the next is not due. d.mu must be held.
func (d *Detector) probe(h *host) {
	if h.probing != nil || time.Now().Before(h.nextProbe) {
		return
	}
	h.probing, h.probeBegan = make(chan struct{}), time.Now()
	d.options.Background.Go(func(context.Context) {
		var err error
		defer func() { d.endProbe(h, err) }() // even after a panic
		err = d.options.Probe(d.options.Serving, h.name)
	})
}

// endProbe applies the result of a probe. The log omits the host, which is client data.
func (d *Detector) endProbe(h *host, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(h.probing)
	h.probing = nil
	if d.options.Serving.Err() != nil {
		return
	}
	before := h.state
	if err == nil {
		h.probePassed()
	} else {
		h.probeFailed()
	}
	switch {
	case before == up && h.state == down:
		d.options.Log.Warn("upstream is down", zap.Error(err), zap.String("hint", "new keys wait for up to upstream.connect_timeout and stay free"))
	case before != up && h.state == up:
		d.options.Log.Info("upstream is back", zap.Duration("after", time.Since(h.since)))
	}
	if advice := d.advice(h); advice != "" {
		d.hints.Warn("upstream probe is unreliable", zap.String("hint", advice))
	}
}
