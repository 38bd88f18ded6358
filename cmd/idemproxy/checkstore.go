package main

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
)

const (
	// checkInterval is the time between two checks of a store.
	checkInterval = 5 * time.Second
	// repeatInterval is the time after which a warning that still holds is logged again.
	repeatInterval = 24 * time.Hour
)

// A storeCheck is what was logged of a store.
type storeCheck struct {
	store   driver.Store
	metrics *metrics.Metrics
	log     *zap.Logger
	warned  map[string]time.Time
	evicted int64
}

// checkStore fails if the store's server is known to lose what it acknowledges, and that is not
// allowed.
func checkStore(ctx context.Context, s driver.Store, m *metrics.Metrics, log *zap.Logger) (*storeCheck, error) {
	check := &storeCheck{store: s, metrics: m, log: log}
	checker, ok := s.(driver.Checker)
	if !ok {
		return check, nil
	}
	warnings, err := checker.Check(ctx)
	if errors.Is(err, driver.ErrUnsafe) {
		return nil, err
	}
	if err != nil {
		log.Warn("store configuration could not be verified", zap.Error(err))
	}
	check.tell(warnings)
	return check, nil
}

// repeat goes on checking, until ctx ends.
func (c *storeCheck) repeat(ctx context.Context, p *proxy.Proxy) {
	checker, ok := c.store.(driver.Checker)
	if !ok {
		return
	}
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			warnings, err := checker.Check(ctx)
			if err != nil {
				p.WatchStore() // which logs it
			}
			if errors.Is(err, driver.ErrUnsafe) {
				warnings = append(warnings, err.Error())
			}
			c.tell(warnings)
		}
	}
}

// tell logs what is new, and each day what still holds.
func (c *storeCheck) tell(warnings []string) {
	if n := store.Evicted(c.store) - c.evicted; n > 0 {
		c.log.Error("Redis HAS EVICTED KEYS. Requests whose claims or records were among them are executed again when they are retried: set maxmemory-policy noeviction", zap.Int64("keys", n))
		c.metrics.Evicted(n)
		c.evicted += n
	}
	still := map[string]time.Time{}
	for _, w := range warnings {
		last, told := c.warned[w]
		if !told || time.Since(last) >= repeatInterval {
			c.log.Warn(w)
			last = time.Now()
		}
		still[w] = last
	}
	c.warned = still
}
