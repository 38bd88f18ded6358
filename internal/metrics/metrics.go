package metrics

import (
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Metrics holds all collectors of a process. It is safe for concurrent use, and recording an event
// takes tens of nanoseconds.
type Metrics struct {
	registry *prometheus.Registry
	families

	Reloads Counters // by ReloadOK, ReloadRejected, or ReloadUnchanged

	operations labelSet[operation]
	actions    Counters
	unresolved atomic.Pointer[scanResult]
	usage      atomic.Pointer[map[string]float64]

	mu     sync.Mutex
	routes map[string]*Route
}

// operation holds the metrics of one store operation.
type operation struct {
	latency  prometheus.Observer
	failures prometheus.Counter
}

// New returns a Metrics with all series at zero. The version is exported as a label of
// idemproxy_build_info.
func New(version string) *Metrics {
	registry := prometheus.NewRegistry()
	m := &Metrics{registry: registry, families: newFamilies(registry), routes: make(map[string]*Route)}
	m.operations = newLabelSet(func(op string) operation {
		return operation{m.storeDuration.WithLabelValues(op), m.storeFailures.WithLabelValues(op)}
	}, OpClaim, OpRenew, OpComplete, OpRelease, OpGet, OpList, OpProbe, OpShared, OpPurge)
	m.actions = counters(m.operators, nil, []string{"resolve", "purge", "restore"})
	m.Reloads = counters(m.configReloads, nil, []string{ReloadOK, ReloadRejected, ReloadUnchanged})
	for _, result := range []string{"success", "failure"} {
		m.jwksFetches.WithLabelValues(result)
	}
	m.build.WithLabelValues(version, runtime.Version()).Set(1)
	m.registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		prometheus.CollectorFunc(m.collectUnresolved),
		prometheus.CollectorFunc(m.collectUsage),
	)
	return m
}

// Handler serves the metrics in the Prometheus text format, or as OpenMetrics if the scraper
// requests it.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{
		EnableOpenMetrics: true,
		Registry:          m.registry,
	})
}

// Route returns the metrics of the named rule, creating them on first use. A route's series are
// never removed, so name must come from the configuration and never from a request. Route takes a
// lock; call it when building routes, not for each request.
func (m *Metrics) Route(name string) *Route {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, ok := m.routes[name]
	if !ok {
		r = newRoute(name, m.families)
		m.routes[name] = r
	}
	return r
}

// StoreOperation records the latency and result of a store operation. The op argument must be one
// of the Op constants, such as OpClaim.
func (m *Metrics) StoreOperation(op string, latency time.Duration, failed bool) {
	o := m.operations.get(op)
	o.latency.Observe(latency.Seconds())
	if failed {
		o.failures.Inc()
	}
}

// Ready records whether the instance is ready.
func (m *Metrics) Ready(ready bool) { setFlag(m.notReady, !ready) }

// StoreAvailable records the result of the latest store probe.
func (m *Metrics) StoreAvailable(available bool) { setFlag(m.storeDown, !available) }

func setFlag(gauge prometheus.Gauge, on bool) {
	if on {
		gauge.Set(1)
	} else {
		gauge.Set(0)
	}
}

// UnacknowledgedDataLoss sets whether a loss awaits an operator's acknowledgment.
func (m *Metrics) UnacknowledgedDataLoss(open bool) { setFlag(m.unacknowledgedLoss, open) }

// JWKSFetch counts an attempt to fetch the keys used to verify client tokens.
func (m *Metrics) JWKSFetch(ok bool) {
	result := "failure"
	if ok {
		result = "success"
	}
	m.families.jwksFetches.WithLabelValues(result).Inc()
}

// OperatorAction counts keys that an operator resolved, purged, or restored, whether through this instance,
// another instance, or the command line.
func (m *Metrics) OperatorAction(action string, keys int) {
	m.actions.get(action).Add(float64(max(keys, 0)))
}
