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

// Metrics holds every collector of one process. All methods may be called concurrently
// and cost some tens of nanoseconds.
type Metrics struct {
	registry *prometheus.Registry
	families families

	operations       closed[operation]
	actions, reloads closed[prometheus.Counter]
	buffered         atomic.Int64
	maxBuffered      atomic.Int64
	notReady         atomic.Int64

	mu     sync.Mutex
	routes map[string]*Route
}

// operation has the children of one store operation.
type operation struct {
	took     prometheus.Observer
	failures prometheus.Counter
}

// New returns the metrics of a program of this version, all of them at zero.
func New(version string) *Metrics {
	registry := prometheus.NewRegistry()
	m := &Metrics{registry: registry, families: newFamilies(registry), routes: make(map[string]*Route)}
	m.operations = newClosed(func(op string) operation {
		return operation{m.families.storeDuration.WithLabelValues(op), m.families.storeFailures.WithLabelValues(op)}
	}, OpClaim, OpRenew, OpComplete, OpRelease, OpGet, OpList, OpProbe, OpShared, OpPurge)
	m.actions = counters(m.families.operators, nil, []string{"resolve", "purge"})
	m.reloads = counters(m.families.configReloads, nil, []string{ReloadOK, ReloadRejected, ReloadUnchanged})
	for _, result := range []string{"success", "failure"} {
		m.families.jwksFetches.WithLabelValues(result)
	}
	buffered := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "idemproxy_buffered_bytes",
		Help: "Bytes of request and response bodies held in memory by guarded requests now.",
	}, func() float64 { return float64(m.buffered.Load()) })
	maxBuffered := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "idemproxy_max_buffered_bytes",
		Help: "The most that idemproxy_buffered_bytes may be.",
	}, func() float64 { return float64(m.maxBuffered.Load()) })
	notReady := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "idemproxy_not_ready",
		Help: "1 while /readyz responds with 503, else 0.",
	}, func() float64 { return float64(m.notReady.Load()) })
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name:        "idemproxy_build_info",
		Help:        "Always 1; its labels tell the version of idemproxy and of the Go it was built with.",
		ConstLabels: prometheus.Labels{"version": version, "goversion": runtime.Version()},
	})
	build.Set(1)
	m.registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		buffered,
		maxBuffered,
		notReady,
		build,
	)
	return m
}

// Handler serves the metrics in Prometheus's text format, or as OpenMetrics to whoever
// asks for it.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{
		EnableOpenMetrics: true,
		Registry:          m.registry,
	})
}

// Route returns the metrics of the rule of this name, always the same for one name. The
// name must come from the configuration, never from a request: each name makes its
// series for as long as the process lives. Ask once, when the routes are built: it takes
// a lock.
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

// StoreOperation counts one operation of the store (OpClaim and so on), the time it took, and whether it failed.
func (m *Metrics) StoreOperation(op string, took time.Duration, failed bool) {
	o := m.operations.get(op)
	o.took.Observe(took.Seconds())
	if failed {
		o.failures.Inc()
	}
}

// Buffered adds to the bytes of bodies that are held in memory: delta is negative when
// they are let go.
func (m *Metrics) Buffered(delta int64) { m.buffered.Add(delta) }

// MaxBuffered sets the most bytes of bodies that may be held in memory.
func (m *Metrics) MaxBuffered(bytes int64) { m.maxBuffered.Store(bytes) }

// Ready says whether the replica is ready.
func (m *Metrics) Ready(ready bool) {
	if ready {
		m.notReady.Store(0)
	} else {
		m.notReady.Store(1)
	}
}

// StoreAvailable records the result of the latest store probe.
func (m *Metrics) StoreAvailable(available bool) {
	if available {
		m.families.storeDown.Set(0)
	} else {
		m.families.storeDown.Set(1)
	}
}

// RecordSize observes the size in bytes of a record that was handed to the store.
func (m *Metrics) RecordSize(bytes int) { m.families.records.Observe(float64(bytes)) }

// Evicted counts keys that the store's server has evicted.
func (m *Metrics) Evicted(keys int64) { m.families.evictedKeys.Add(float64(keys)) }

// LogDropped counts lines of the log that were not written.
func (m *Metrics) LogDropped(lines int) { m.families.logDropped.Add(float64(lines)) }

// UnmatchedKey counts a request that has a key and matches no rule.
func (m *Metrics) UnmatchedKey() { m.families.unmatchedKeys.Inc() }

// ConfigReload counts an attempt to load the configuration again, by its result
// (ReloadOK, ReloadRejected, ReloadUnchanged).
func (m *Metrics) ConfigReload(result string) {
	m.reloads.get(result).Inc()
}

// FileReloadFailed counts a failed reload of a certificate, key or token file.
func (m *Metrics) FileReloadFailed() { m.families.fileFailures.Inc() }

// JWKSFetch counts an attempt to fetch the keys of clients' tokens.
func (m *Metrics) JWKSFetch(ok bool) {
	result := "failure"
	if ok {
		result = "success"
	}
	m.families.jwksFetches.WithLabelValues(result).Inc()
}

// OperatorAction counts keys that an operator resolved or purged, on whichever replica or
// command line that was.
func (m *Metrics) OperatorAction(action string, keys int) {
	m.actions.get(action).Add(float64(max(keys, 0)))
}
