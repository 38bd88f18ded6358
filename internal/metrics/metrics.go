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

// Metrics holds all collectors of a process, which their help texts describe. It is safe for
// concurrent use, and recording an event takes tens of nanoseconds.
type Metrics struct {
	Buffered, MaxBuffered, ClientMemory, MaxClientMemory prometheus.Gauge
	KeySettingsMismatches, ReplicasBehind                prometheus.Gauge
	LearnedLimit                                         prometheus.Gauge
	EvictedKeys, DataLosses, StalledClients              prometheus.Counter
	FileReloadFailures, DroppedLogLines, UnmatchedKeys   prometheus.Counter
	RecordSizes                                          prometheus.Observer
	Reloads                                              *Counters

	registry                                *prometheus.Registry
	labels                                  Labels
	notReady, storeDown, unacknowledgedLoss prometheus.Gauge
	reloadRejected                          prometheus.Gauge
	actions, jwksFetches                    *Counters
	operations                              labelSet[StoreOp, operation]
	unresolved, unresolvedErrors            atomic.Pointer[scanResult]
	errorsInARow                            atomic.Int64
	usage                                   *prometheus.GaugeVec

	mu     sync.Mutex
	routes map[string]*Route
}

// operation holds the metrics of one store operation.
type operation struct {
	latency  prometheus.Observer
	failures prometheus.Counter
}

// New returns a Metrics with all counters at zero. The version is exported as a label of
// idemproxy_build_info.
func New(version string, labels Labels) *Metrics {
	f := factory{registry: prometheus.NewRegistry()}
	m := &Metrics{
		registry: f.registry, labels: labels, routes: make(map[string]*Route),

		Buffered:    f.gauge("buffered_bytes", "Bytes of request and response bodies currently buffered for guarded requests."),
		MaxBuffered: f.gauge("max_buffered_bytes", "Effective limit on idemproxy_buffered_bytes."),
		ClientMemory: f.gauge("client_memory_bytes",
			"Estimated memory of client connections and requests, apart from idemproxy_buffered_bytes."),
		MaxClientMemory: f.gauge("max_client_memory_bytes", "Limit on idemproxy_client_memory_bytes."),
		LearnedLimit: f.gauge("upstream_learned_limit",
			"Limit on concurrent new keys that this instance has learned from the upstream's rejections, or 0 if none applies."),
		StalledClients: f.counter("stalled_clients_disconnected_total",
			"Idle connections and stalled requests that were closed to free memory."),
		notReady: f.gauge("not_ready", "Whether /readyz is responding with 503 (1) or not (0)."),
		storeDown: f.gauge("store_unavailable",
			"Whether the latest probe found the store to be down, full, or at risk of losing claims (1) or not (0)."),
		usage: f.gaugeVec("store_usage_ratio",
			"Fraction of each store limit that is in use, updated every 5 seconds. At 1, new keys are rejected. Absent for PostgreSQL, and for Redis without maxmemory.", "limit"),
		DataLosses: f.counter("store_data_loss_total",
			"Times that this instance found a shared store empty or older than it had been. Every running instance counts the same loss, so aggregate with max."),
		unacknowledgedLoss: f.gauge("store_data_loss_unacknowledged",
			"Whether the shared store has lost data and no operator has acknowledged the loss (1) or not (0)."),
		ReplicasBehind: f.gauge("store_replicas_behind",
			"Redis replicas that are down or slow. With wait_replicas, it is the shortfall from that number."),
		KeySettingsMismatches: f.gauge("key_settings_mismatches",
			"Routes whose key settings changed without a new version while keys stored under the old settings may still be alive."),
		FileReloadFailures: f.counter("file_reload_failures_total",
			"Failed reloads of certificate, key, token, and error page files. A file that stays invalid is counted once a minute while it is in use."),
		RecordSizes: f.histogram("record_size_bytes",
			"Size in bytes of records written to the store, before compression.",
			prometheus.ExponentialBuckets(256, 4, 9)).WithLabelValues(), // 256 B to 16 MiB
		EvictedKeys: f.counter("store_evicted_keys_total",
			"Keys evicted by the store server, including keys of other applications. A retry whose claim or record was evicted is executed again."),
		DroppedLogLines: f.counter("log_dropped_lines_total", "Log lines dropped because the log output was blocked."),
		UnmatchedKeys: f.counter("unmatched_keys_total",
			"Requests that had an unsafe method and an idempotency key header but matched no route. They passed through unguarded."),
		jwksFetches: f.counters("jwks_fetches_total",
			"Attempts to fetch the JWKS used to verify client tokens. After a failure, the cached keys remain in use.", "result", "success", "failure"),
		Reloads: f.counters("config_reloads_total",
			"Configuration reloads by result. After a rejected reload, the previous configuration remains active.",
			"result", labels.Reloads...),
		reloadRejected: f.gauge("config_last_reload_rejected", "Whether the latest configuration reload was rejected (1) or not (0)."),
		actions: f.counters("operator_actions_total",
			"Keys resolved or purged by operators. Each instance reads these from the shared audit log, so do not sum across instances.",
			"action", labels.Actions...),
	}
	latency := f.histogram("store_duration_seconds",
		"Latency of store operations in seconds, including failed operations.",
		[]float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5}, "op")
	failures := f.counterVec("store_failures_total", "Failed store operations.", "op")
	m.operations = newLabelSet(func(op StoreOp) operation {
		return operation{latency.WithLabelValues(string(op)), failures.WithLabelValues(string(op))}
	}, OpClaim, OpRenew, OpComplete, OpRelease, OpGet, OpList, OpProbe, OpShared, OpPurge)
	f.labels = prometheus.Labels{"version": version, "goversion": runtime.Version()}
	f.gauge("build_info", "A constant 1, labeled with the idemproxy version and the Go version used to build it.").Set(1)
	m.registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		prometheus.CollectorFunc(m.collectUnresolved),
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
		r = newRoute(factory{m.registry, prometheus.Labels{"route": name}}, m.labels)
		m.routes[name] = r
	}
	return r
}

// StoreOperation records the latency and result of a store operation.
func (m *Metrics) StoreOperation(op StoreOp, latency time.Duration, failed bool) {
	o := m.operations.get(op)
	o.latency.Observe(latency.Seconds())
	if failed {
		o.failures.Inc()
	}
}

// StoreUsage sets the used fraction of each of the store's limits. An empty map removes all series.
func (m *Metrics) StoreUsage(ratios map[string]float64) {
	if len(ratios) == 0 {
		m.usage.Reset()
	}
	for limit, ratio := range ratios {
		m.usage.WithLabelValues(limit).Set(ratio)
	}
}

// Ready records whether the instance is ready.
func (m *Metrics) Ready(ready bool) { setFlag(m.notReady, !ready) }

// StoreAvailable records the result of the latest store probe.
func (m *Metrics) StoreAvailable(available bool) { setFlag(m.storeDown, !available) }

// LastReloadRejected records whether the latest configuration reload was rejected.
func (m *Metrics) LastReloadRejected(rejected bool) { setFlag(m.reloadRejected, rejected) }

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
	m.jwksFetches.Inc(result)
}

// OperatorAction counts keys that an operator resolved or purged, whether through this instance,
// another instance, or the command line.
func (m *Metrics) OperatorAction(action string, keys int) {
	m.actions.add(action, uint64(max(keys, 0)))
}
