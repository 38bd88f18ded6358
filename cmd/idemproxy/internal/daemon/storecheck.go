package daemon

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/config"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/task"
)

const (
	// checkInterval is how often the store's configuration is checked.
	checkInterval = 5 * time.Second
	// repeatInterval is how often an unresolved warning is repeated in the log.
	repeatInterval = 24 * time.Hour
)

// A storeCheck periodically checks the store's configuration and usage, and logs warnings.
type storeCheck struct {
	store    driver.Store
	metrics  *metrics.Metrics
	log      *zap.Logger
	warned   map[driver.Warning]time.Time // when each active warning was last logged
	evicted  int64                        // evictions reported so far
	capacity *capacityWatch
}

// checkStore checks the store's configuration at startup. It returns an error only if a route
// enforces, the store can lose acknowledged writes, and the proxy is not configured to accept that
// risk.
func (d *Daemon) checkStore(ctx context.Context) (*storeCheck, error) {
	check := &storeCheck{
		store: d.store, metrics: d.metrics, log: d.log,
		capacity: &capacityWatch{metrics: d.metrics, log: d.log, since: map[string]time.Time{}},
	}
	warnings, err := store.Check(ctx, d.store)
	switch unsafe := errors.Is(err, driver.ErrUnsafe); {
	case unsafe && d.config.initial.Enforces():
		return nil, err
	case unsafe:
		warnings = append(warnings, driver.Warning{Text: err.Error()})
	case err != nil:
		d.log.Warn("store configuration could not be verified", zap.Error(err))
	}
	check.report(warnings)
	return check, nil
}

// checkBeforeEnforcing returns an error if reloading next would begin to enforce with a store that
// a start would reject. Every new key would then get 503. The caller must hold d.config.mu.
func (d *Daemon) checkBeforeEnforcing(next *config.Config) error {
	if d.config.current.Enforces() || !next.Enforces() {
		return nil
	}
	if _, err := store.CheckReadOnly(context.Background(), d.store); errors.Is(err, driver.ErrUnsafe) {
		return startError{err, "correct the store and reload, or correct its settings and restart, because a reload cannot change them"}
	}
	return nil
}

// run repeats the check until ctx is canceled.
func (c *storeCheck) run(ctx context.Context, p *proxy.Proxy) {
	for task.Sleep(ctx, checkInterval) {
		warnings, err := store.CheckReadOnly(ctx, c.store)
		if err != nil {
			// Have the health monitor poll the store. It logs store failures, so err is not
			// logged here.
			p.StoreFailed(err)
		}
		if errors.Is(err, driver.ErrUnsafe) {
			warnings = append(warnings, driver.Warning{Text: err.Error()})
		}
		c.report(warnings)
	}
}

// report logs new evictions and warnings, and updates the store's usage. It repeats persistent
// warnings daily, except for advisory ones.
func (c *storeCheck) report(warnings []driver.Warning) {
	if n := store.Evicted(c.store) - c.evicted; n > 0 {
		c.log.Error("Redis evicted keys", zap.Int64("keys", n),
			zap.String("hint", "retries of the affected requests will execute again; set maxmemory-policy to noeviction"))
		c.metrics.EvictedKeys.Add(float64(n))
		c.evicted += n
	}
	active := map[driver.Warning]time.Time{}
	for w, last := range c.warned {
		if w.Advisory {
			active[w] = last // remember it across outages, during which Check returns no warnings
		}
	}
	for _, w := range warnings {
		last, logged := c.warned[w]
		repeat := !w.Advisory && time.Since(last) >= repeatInterval
		if !logged || repeat {
			c.log.Warn("store warning", zap.String("detail", w.Text))
			last = time.Now()
		}
		active[w] = last
	}
	c.warned = active
	c.capacity.update(store.Usage(c.store))
}
