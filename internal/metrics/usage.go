package metrics

import "github.com/prometheus/client_golang/prometheus"

// StoreUsage replaces the gauges of the store's usage with the given ratios, by the name of the
// limit. The caller must not modify the map afterward.
func (m *Metrics) StoreUsage(ratios map[string]float64) { m.usage.Store(&ratios) }

var usageDesc = prometheus.NewDesc("idemproxy_store_usage_ratio",
	"Fraction of each store limit that is in use, updated every 5 seconds. At 1, new keys are rejected. Absent for PostgreSQL, and for Redis without maxmemory.", []string{"limit"}, nil)

// collectUsage exports the latest usage, so that the series of a limit that was removed disappears.
func (m *Metrics) collectUsage(out chan<- prometheus.Metric) {
	if ratios := m.usage.Load(); ratios != nil {
		for limit, ratio := range *ratios {
			out <- prometheus.MustNewConstMetric(usageDesc, prometheus.GaugeValue, ratio, limit)
		}
	}
}
