package proxy

import (
	"slices"
	"time"

	"idemproxy/internal/dedup/policy"
)

// advisoryWait limits how long /readyz waits for a store probe that cannot change its status.
// A hung store must not make the load balancer's check time out.
const advisoryWait = 200 * time.Millisecond

// requiresStore reports whether an unusable store currently makes the instance unready.
func (p *Proxy) requiresStore() bool {
	if setting := p.options.Admin.ReadyRequiresStore; setting != RequireStoreAtStartup {
		return setting == RequireStoreAlways
	}
	h := p.storeHealth.Load()
	return (h == nil || !h.started) && p.rules.Load().routes.failClosed()
}

// failClosed reports whether any route rejects requests during a store outage.
func (rs *routes) failClosed() bool {
	return slices.ContainsFunc(rs.all, func(rt *route) bool {
		return rt.rule.Mode == policy.ModeEnforce && rt.rule.OnStoreFailure == policy.StoreReject
	})
}

// storeError probes the store for /readyz. If readiness does not depend on the store and the
// probe is slow, storeError returns the previous probe's result.
func (p *Proxy) storeError() error {
	if p.requiresStore() {
		_, err := p.checkStore()
		return err
	}
	if p.options.Admin.ReadyRequiresStore != RequireStoreNever {
		result := make(chan error, 1)
		go func() {
			_, err := p.checkStore()
			result <- err
		}()
		select {
		case err := <-result:
			return err
		case <-time.After(advisoryWait):
		}
	}
	if h := p.storeHealth.Load(); h != nil {
		return h.err
	}
	return nil
}
