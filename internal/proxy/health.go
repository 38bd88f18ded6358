package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/proxy/health"
	"idemproxy/internal/store/driver"
)

const (
	// readyTimeout bounds a probe of the store; Kubernetes' own default for a probe is a second.
	readyTimeout = 900 * time.Millisecond
	// probeAgain is how long a failure holds without another probe.
	probeAgain = time.Second
	// lull is the time without a refusal after which an episode is over.
	lull = 15 * time.Second
)

// storeHealth is the result of the latest store probe.
type storeHealth struct {
	probed time.Time
	err    error
	since  time.Time // when it began to fail; zero while it does not
	// started is set once the store has been reached, or was not needed. It is never cleared.
	started bool
}

// checkStore says whether requests can use the store, and since when they can't. Whoever asks during a
// probe gets what that finds.
func (p *Proxy) checkStore() (since time.Time, err error) {
	h := p.storeHealth.Load()
	if h == nil || h.err == nil || time.Since(h.probed) >= probeAgain {
		found, _, _ := p.probes.Do("", func() (any, error) { return p.probeStore(), nil })
		h = found.(*storeHealth)
	}
	return h.since, h.err
}

func (p *Proxy) probeStore() *storeHealth {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout) // the result is for others too
	defer cancel()
	h := &storeHealth{err: p.ledger.Probe(ctx), probed: time.Now()}
	before := p.storeHealth.Load()
	h.started = h.err == nil || errors.Is(h.err, driver.ErrFull) || !p.requiresStore()
	failed := before != nil && before.err != nil
	switch {
	case h.err == nil && failed:
		p.options.Log.Info("the store can be used again")
	case h.err != nil && failed:
		h.since = before.since
	case h.err != nil:
		h.since = h.probed
		p.WatchStore()
	}
	if h.err != nil && (!failed || storeTrouble(h.err) != storeTrouble(before.err)) {
		p.options.Log.Warn("the store can't be used", zap.Error(h.err))
	}
	p.storeHealth.Store(h)
	p.options.Metrics.StoreAvailable(h.err == nil)
	p.options.Metrics.Ready(h.err == nil || !p.requiresStore())
	if p.draining.Load() != nil { // perhaps since a moment ago
		p.options.Metrics.Ready(false)
	}
	return h
}

// WatchStore probes the store each second until it can be used. Whoever could not use it calls this, so
// that it is known since when.
func (p *Proxy) WatchStore() {
	if p.watching.Add(1) != 1 {
		return
	}
	p.background.run(func(context.Context) {
		for p.serving.Err() == nil {
			calls := p.watching.Load()
			_, err := p.checkStore()
			select {
			case <-p.serving.Done():
			case <-time.After(probeAgain):
			}
			if err == nil && p.watching.CompareAndSwap(calls, 0) {
				return
			}
		}
	})
}

// An episode is a time in which requests are refused for one reason.
type episode struct {
	since, last time.Time
	why         string
}

func note(in *atomic.Pointer[episode], why string) {
	now := time.Now()
	next := &episode{now, now, why}
	if before := in.Load(); before != nil && now.Sub(before.last) < lull {
		next.since = before.since
	}
	in.Store(next)
}

// Conditions returns what is wrong now, the worst first, and whether the replica is ready all the same.
func (p *Proxy) Conditions() (ready bool, all []health.Condition) {
	ready = true
	if since := p.draining.Load(); since != nil {
		ready = false
		all = append(all, health.Condition{Code: "draining", Since: *since, Detail: itDrains})
	}
	if since, err := p.checkStore(); err != nil {
		ready = ready && !p.requiresStore()
		all = append(all, health.Condition{Code: "store", Since: since, Detail: storeTrouble(err)})
	}
	return ready, append(all, p.hindrances()...)
}

// itDrains says how a drain ends, since nobody can take it back.
const itDrains = "it is draining, and serves on; only a restart makes it ready again"

// hindrances are the troubles of a replica that is ready.
func (p *Proxy) hindrances() (all []health.Condition) {
	if e := p.unreached.Load(); e != nil && time.Since(e.last) < lull {
		all = append(all, health.Condition{Code: "upstream", Since: e.since, Detail: e.why})
	}
	if during := p.pause.Load(); during != nil {
		all = append(all, health.Condition{Code: "paused", Since: during.began, Detail: fmt.Sprintf("a pause keeps new requests from the service, for %v at most", during.limit)})
	}
	if e := p.overload.Load(); e != nil && time.Since(e.last) < lull {
		all = append(all, health.Condition{Code: "overloaded", Since: e.since, Detail: e.why})
	}
	return all
}

// storeReplies are what errors of Redis and PostgreSQL contain, and what that means.
var storeReplies = []struct{ text, means string }{
	{"WRONGPASS", "the store refuses the login"},
	{"NOAUTH", "the store refuses the login"},
	{"SQLSTATE 28", "the store refuses the login"},
	{"NOPERM", "the store's user may not do what is needed"},
	{"SQLSTATE 42501", "the store's user may not do what is needed"},
	{"READONLY", "the store takes no writes"},
	{"SQLSTATE 25006", "the store takes no writes"},
	{"LOADING", "the store is still starting"},
	{"SQLSTATE 57P03", "the store is still starting"},
}

// storeTrouble says in a few words why the store can't be used. The error itself is for the log: it
// has addresses, and words of servers.
func storeTrouble(err error) string {
	if errors.Is(err, driver.ErrFull) {
		return "the store is full"
	}
	if errors.Is(err, driver.ErrUnsafe) {
		return "the store may lose claims; the proxy's log says why"
	}
	for _, reply := range storeReplies {
		if strings.Contains(err.Error(), reply.text) {
			return reply.means
		}
	}
	if why := unreached(err); why != "" {
		return "the store can't be reached: " + why
	}
	return "the store can't be used; the proxy's log says why"
}

// unreached says in a few words why a server can't be reached, if the error tells.
func unreached(err error) string {
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return "its host name is not found"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "its certificate is not trusted"
	}
	if number, ok := errors.AsType[syscall.Errno](err); ok {
		return number.Error()
	}
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return "no response in time"
	}
	return ""
}
