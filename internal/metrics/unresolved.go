package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Unresolved describes one route's unknown outcomes, or its recorded server errors.
type Unresolved struct {
	Keys   int
	Oldest time.Time // for unknown outcomes, when the earliest became unknown
}

// UnresolvedKeys replaces the gauges of unresolved keys with the result of a scan that finished at
// the given time. The route names must come from the configuration, and the caller must not modify
// the map afterward.
func (m *Metrics) UnresolvedKeys(finished time.Time, routes map[string]Unresolved) {
	m.unresolved.Store(&scanResult{finished, routes})
}

// UnresolvedErrors is like UnresolvedKeys, for recorded server errors.
func (m *Metrics) UnresolvedErrors(finished time.Time, routes map[string]Unresolved) {
	m.unresolvedErrors.Store(&scanResult{finished, routes})
}

type scanResult struct {
	finished time.Time
	routes   map[string]Unresolved
}

var (
	unresolvedDesc = prometheus.NewDesc("idemproxy_unresolved_keys",
		"Keys that are unresolved because their outcome is unknown, including those of crashed instances, as of the latest scan of the store. "+
			"Absent until a scan has finished. Instances that share a store report the same value, so aggregate with max.", []string{"route"}, nil)
	oldestDesc = prometheus.NewDesc("idemproxy_oldest_unresolved_key_age_seconds",
		"Seconds since the outcome of the oldest key in idemproxy_unresolved_keys became unknown, or 0 if there is no such key.", []string{"route"}, nil)
	scanTimeDesc = prometheus.NewDesc("idemproxy_unresolved_scan_timestamp_seconds",
		"Unix time at which the latest scan for unresolved keys finished, or 0 if this instance has seen no result.", nil, nil)
	errorsDesc = prometheus.NewDesc("idemproxy_unresolved_errors",
		"Keys whose retries get a recorded 5xx or an error inside a 200, as of the latest scan of the store. "+
			"Absent until a scan has finished. Instances that share a store report the same value, so aggregate with max.", []string{"route"}, nil)
	errorsScanTimeDesc = prometheus.NewDesc("idemproxy_unresolved_errors_scan_timestamp_seconds",
		"Unix time at which the latest scan for idemproxy_unresolved_errors finished, or 0 if this instance has seen no result.", nil, nil)
)

// collectUnresolved exports the latest scan results.
func (m *Metrics) collectUnresolved(out chan<- prometheus.Metric) {
	for route, u := range collectScan(out, m.unresolved.Load(), unresolvedDesc, scanTimeDesc) {
		age := 0.0
		if u.Keys > 0 {
			age = time.Since(u.Oldest).Seconds()
		}
		out <- prometheus.MustNewConstMetric(oldestDesc, prometheus.GaugeValue, age, route)
	}
	collectScan(out, m.unresolvedErrors.Load(), errorsDesc, errorsScanTimeDesc)
}

// collectScan exports the counts and the time of a result, and returns its routes. If the result is
// nil, it omits the counts, so that a missing result is not mistaken for zero keys.
func collectScan(out chan<- prometheus.Metric, r *scanResult, keys, finished *prometheus.Desc) map[string]Unresolved {
	if r == nil {
		r = &scanResult{finished: time.Unix(0, 0)}
	}
	for route, u := range r.routes {
		out <- prometheus.MustNewConstMetric(keys, prometheus.GaugeValue, float64(u.Keys), route)
	}
	out <- prometheus.MustNewConstMetric(finished, prometheus.GaugeValue, float64(r.finished.Unix()))
	return r.routes
}
