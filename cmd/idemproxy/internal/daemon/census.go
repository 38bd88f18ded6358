package daemon

import (
	"context"

	"idemproxy/internal/dedup/census"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/control"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// countUnresolved keeps the gauges of unresolved keys up to date until ctx is canceled.
func countUnresolved(ctx context.Context, s driver.Store, shared bool, r *reloader) {
	c := census.Census{Keys: s, Coordination: s, Report: func(summary census.Summary) {
		r.metrics.UnresolvedKeys(summary.Finished, unresolvedByRoute(summary, r.Routes()))
	}}
	if !shared {
		// There is no other instance to coordinate with. A private store keeps the gauges working
		// when s is full, and an idle instance does not write to its disk.
		private := memstore.Open(memstore.DefaultConfig())
		defer func() { _ = private.Close() }()
		c.Coordination = private
	}
	c.Run(ctx)
}

// unresolvedByRoute returns a count for each configured route. Keys of any other route are counted
// under the empty name. A route that does not hold keys has nothing to resolve, so its count is 0.
func unresolvedByRoute(summary census.Summary, routes []control.Route) map[string]metrics.Unresolved {
	counts := map[string]metrics.Unresolved{}
	for _, route := range routes {
		var count census.Count
		if rule := route.Rule; rule.Mode == policy.ModeEnforce && rule.OnUnknownOutcome != policy.UnknownRelease {
			count = summary.Routes[rule.Name]
		}
		counts[route.Rule.Name] = metrics.Unresolved(count)
	}
	var others census.Count
	for name, count := range summary.Routes {
		if _, configured := counts[name]; !configured {
			others = others.Plus(count)
		}
	}
	counts[""] = metrics.Unresolved(others)
	return counts
}
