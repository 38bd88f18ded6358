package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Unresolved describes the keys of one route whose outcome is unknown.
type Unresolved struct {
	Keys   int
	Oldest time.Time // when the earliest of these outcomes became unknown
}

// UnresolvedKeys replaces the gauges of unresolved keys with the result of a scan that finished at
// the given time. The route names must come from the configuration, and the caller must not modify
// the map afterward.
func (m *Metrics) UnresolvedKeys(finished time.Time, routes map[string]Unresolved) {
	m.unresolved.Store(&scanResult{finished, routes})
}

type scanResult struct {
	finished time.Time
	routes   map[string]Unresolved
}

var (
	unresolvedDesc = prometheus.NewDesc("idemproxy_unresolved_keys",
		"Keys held because their outcome is unknown, including those of crashed instances, as of the latest scan of the store. "+
			"Absent until a scan has finished. Instances that share a store report the same value, so aggregate with max.", []string{"route"}, nil)
	oldestDesc = prometheus.NewDesc("idemproxy_oldest_unresolved_key_age_seconds",
		"Seconds since the outcome of the oldest key in idemproxy_unresolved_keys became unknown, or 0 if there is no such key.", []string{"route"}, nil)
	scanTimeDesc = prometheus.NewDesc("idemproxy_unresolved_scan_timestamp_seconds",
		"Unix time at which the latest scan for unresolved keys finished, or 0 if this instance has seen no result.", nil, nil)
)

// collectUnresolved exports the latest scan result. Until there is one, it omits the series of the
// routes, so that a missing result is not mistaken for zero keys.
func (m *Metrics) collectUnresolved(out chan<- prometheus.Metric) {
	finished := 0.0
	if result := m.unresolved.Load(); result != nil {
		finished = float64(result.finished.Unix())
		for route, u := range result.routes {
			age := 0.0
			if u.Keys > 0 {
				age = time.Since(u.Oldest).Seconds()
			}
			out <- prometheus.MustNewConstMetric(unresolvedDesc, prometheus.GaugeValue, float64(u.Keys), route)
			out <- prometheus.MustNewConstMetric(oldestDesc, prometheus.GaugeValue, age, route)
		}
	}
	out <- prometheus.MustNewConstMetric(scanTimeDesc, prometheus.GaugeValue, finished)
}
