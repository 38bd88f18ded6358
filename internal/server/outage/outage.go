// Package outage detects that the upstream is down, so that new keys can wait instead of being claimed.
//
// A gateway without a backend accepts requests and answers 502, and each such answer leaves an unknown outcome.
// Counting these failures would let one client's bad requests stop all others. A failure therefore only starts
// a probe, which has nothing from the client but its Host, and only a failed probe makes new keys wait.
package outage

import (
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"idemproxy/internal/task"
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
	served  servedSet

	mu    sync.Mutex
	hosts map[string]*host // hosts on which a request has failed
}

// NewDetector returns a Detector that considers every host to be up.
func NewDetector(o Options) *Detector {
	d := &Detector{options: o, hosts: map[string]*host{}, hints: zap.New(zapcore.NewSamplerWithOptions(o.Log.Core(), time.Minute, 1, 0))}
	d.served.seed = maphash.MakeSeed()
	return d
}

// Failed reports that a guarded request for the named host has left an unknown outcome. It does not block.
func (d *Detector) Failed(name string) {
	if d.options.Probe == nil {
		return
	}
	d.used.Store(true)
	d.mu.Lock()
	defer d.mu.Unlock()
	if h := d.track(name); h != nil && h.countFailure() {
		h.raiseAlarm()
		d.probe(h)
	}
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
	d.served.add(name)
	d.update(name, func(h *host) {
		h.failures = 0
		if h.isTrial(sent) {
			h.ignoreProbe()
		}
		if h.state == ignoring {
			d.probe(h)
		}
	})
}

// Rejected is like Succeeded, for an error response that leaves no unknown outcome. It may come from the
// gateway, so it shows nothing about the service. If it ends a trial, which then cost nothing, another may follow.
func (d *Detector) Rejected(name string, sent time.Time) {
	d.update(name, func(h *host) {
		if h.isTrial(sent) {
			h.nextTrial = time.Time{}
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
	// Retry is the proxy's own retry of a request that has just failed. It waits until a new probe has passed.
	Retry
)

// Await waits until a request for the named host may be forwarded, and reports whether it may. It keeps probing
// meanwhile. If ctx is done first, a new key may still be forwarded unless a probe has failed.
func (d *Detector) Await(ctx context.Context, name string, w Waiter) bool {
	var h *host
	var lastFailure, graceEnd time.Time
	d.update(name, func(found *host) {
		h, lastFailure, graceEnd = found, found.lastFailure, time.Now().Add(found.probeGrace())
		h.waiters++ // prevents its eviction
	})
	if h == nil {
		return true
	}
	defer d.update(name, func(h *host) { h.waiters-- })
	for {
		d.mu.Lock()
		var delay time.Duration
		if w == NewKey {
			delay = d.delayNewKey(ctx, h, graceEnd)
		} else {
			delay = d.delayRetry(h, lastFailure)
		}
		probed := h.probed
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

// delayNewKey returns how long a new key must sleep before it asks again, or at most 0 if it may proceed.
// Unless the host is down, the key waits no longer than until graceEnd. d.mu must be held.
func (d *Detector) delayNewKey(ctx context.Context, h *host, graceEnd time.Time) time.Duration {
	switch {
	case h.state == down:
		d.probe(h)
		if d.options.DefaultPath && ctx.Err() == nil && h.takeTrial() {
			return 0
		}
		return probeInterval / 2
	case ctx.Err() != nil:
		return 0
	default:
		return min(h.probeGrace(), time.Until(graceEnd))
	}
}

// delayRetry is like delayNewKey, for the retry of a request that failed at the given time. A key gets only one
// such retry, so it needs a probe even if false alarms have suppressed the usual one.
func (d *Detector) delayRetry(h *host, failed time.Time) time.Duration {
	isBack := h.state == up && !h.lastPass.Before(failed)
	if isBack || h.state == ignoring {
		return 0
	}
	d.probe(h)
	return probeInterval / 2
}

// probe starts a probe of h if one is due. d.mu must be held.
func (d *Detector) probe(h *host) {
	began := time.Now()
	busy := h.probes > 0 && began.Sub(h.probeBegan) < hungProbe
	if busy || began.Before(h.nextProbe) {
		return
	}
	h.probes, h.probeBegan = h.probes+1, began
	d.options.Background.Go(func(context.Context) {
		var err error
		defer func() { d.endProbe(h, began, err) }() // even after a panic
		err = d.options.Probe(d.options.Serving, h.name)
	})
}

// endProbe applies the result of a probe. The log omits the host, which is client data.
func (d *Detector) endProbe(h *host, began time.Time, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(h.probed)
	h.probes, h.probed = h.probes-1, make(chan struct{})
	if overtaken := began.Before(h.lastPass); overtaken || d.options.Serving.Err() != nil {
		return
	}
	before := h.state
	if err == nil {
		h.probePassed(began)
	} else {
		h.probeFailed(began)
	}
	if d.isReal(h) {
		d.logChange(h, before, err)
	}
}

func (d *Detector) logChange(h *host, before state, err error) {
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
