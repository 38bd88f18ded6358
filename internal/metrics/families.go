package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// families holds all collectors, which their help texts describe. Callers update the exported ones directly.
type families struct {
	requests                                          *prometheus.CounterVec
	replays                                           *prometheus.CounterVec
	conflicts                                         *prometheus.CounterVec
	rejects                                           *prometheus.CounterVec
	unknownOutcomes                                   *prometheus.CounterVec
	lostLeases                                        *prometheus.CounterVec
	clientsGone                                       *prometheus.CounterVec
	bypasses                                          *prometheus.CounterVec
	would                                             *prometheus.CounterVec
	replayAuths                                       *prometheus.CounterVec
	reconciliations, lookupChecks, unusableReferences *prometheus.CounterVec
	resends, missingOperationIDs                      *prometheus.CounterVec
	jwksFetches                                       *prometheus.CounterVec
	storeFailures                                     *prometheus.CounterVec
	configReloads                                     *prometheus.CounterVec
	waits                                             *prometheus.CounterVec
	operators                                         *prometheus.CounterVec
	inFlight                                          *prometheus.GaugeVec
	waiting                                           *prometheus.GaugeVec
	unrecorded                                        *prometheus.GaugeVec
	storeDuration                                     *prometheus.HistogramVec
	upstream                                          *prometheus.HistogramVec
	overhead                                          *prometheus.HistogramVec
	RecordSizes                                       prometheus.Observer
	storeDown                                         prometheus.Gauge
	EvictedKeys                                       prometheus.Counter
	DataLosses                                        prometheus.Counter
	unacknowledgedLoss                                prometheus.Gauge
	MigrationKeys                                     *prometheus.GaugeVec
	KeySettingsMismatches                             prometheus.Gauge
	FileReloadFailures                                prometheus.Counter
	DroppedLogLines                                   prometheus.Counter
	UnmatchedKeys                                     prometheus.Counter
	Buffered, MaxBuffered                             prometheus.Gauge
	ClientMemory, MaxClientMemory                     prometheus.Gauge
	StalledClients                                    prometheus.Counter
	notReady                                          prometheus.Gauge
	build                                             *prometheus.GaugeVec
}

func newFamilies(registry *prometheus.Registry) families {
	auto := factory{promauto.With(registry)}
	f := families{
		inFlight:   auto.gauge("in_flight", "Requests currently being served.", "route"),
		waiting:    auto.gauge("waiting", "Requests currently waiting for an in-progress request with the same key.", "route"),
		unrecorded: auto.gauge("unrecorded", "Responses and other results held in memory until this instance can write them to the store.", "route"),
		storeDuration: auto.histogram("store_duration_seconds",
			"Latency of store operations in seconds, including failed operations.",
			[]float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5}, "op"),
		upstream: auto.histogram("upstream_duration_seconds",
			"Upstream latency in seconds, from forwarding a guarded request to the end of its response.",
			[]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}, "route"),
		overhead: auto.histogram("overhead_seconds",
			"Latency added by the proxy and its store before the response to a guarded request starts, in seconds. Excludes upstream latency and the time spent transferring bodies or waiting for an in-progress request.",
			[]float64{.00005, .0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1}, "route", "outcome"),
		Buffered: auto.gauge("buffered_bytes",
			"Bytes of request and response bodies currently buffered for guarded requests.").WithLabelValues(),
		MaxBuffered: auto.gauge("max_buffered_bytes", "Effective limit on idemproxy_buffered_bytes.").WithLabelValues(),
		ClientMemory: auto.gauge("client_memory_bytes",
			"Estimated memory of client connections and requests, apart from idemproxy_buffered_bytes.").WithLabelValues(),
		MaxClientMemory: auto.gauge("max_client_memory_bytes", "Limit on idemproxy_client_memory_bytes.").WithLabelValues(),
		StalledClients: auto.counter("stalled_clients_disconnected_total",
			"Idle connections and stalled requests that were closed to free memory.").WithLabelValues(),
		notReady: auto.gauge("not_ready", "Whether /readyz is responding with 503 (1) or not (0).").WithLabelValues(),
		build: auto.gauge("build_info",
			"A constant 1, labeled with the idemproxy version and the Go version used to build it.", "version", "goversion"),
		storeDown: auto.gauge("store_unavailable",
			"Whether the latest probe found the store to be down, full, or at risk of losing claims (1) or not (0).").WithLabelValues(),
		DataLosses: auto.counter("store_data_loss_total",
			"Times that this instance found a shared store empty or older than it had been. Every running instance counts the same loss, so aggregate with max.").WithLabelValues(),
		unacknowledgedLoss: auto.gauge("store_data_loss_unacknowledged",
			"Whether the shared store has lost data and no operator has acknowledged the loss (1) or not (0).").WithLabelValues(),
		KeySettingsMismatches: auto.gauge("key_settings_mismatches",
			"Routes whose key settings changed without a new version while keys stored under the old settings may still be alive.").WithLabelValues(),
		MigrationKeys: auto.gauge("migration_keys",
			"Keys in the other store of a migration, as of the latest scan: state=all counts every key, and state=unknown the unknown outcomes among them. Absent until a scan has finished.", "state"),
		FileReloadFailures: auto.counter("file_reload_failures_total",
			"Failed reloads of certificate, key, token, and error page files. A file that stays invalid is counted once a minute while it is in use.").WithLabelValues(),
		RecordSizes: auto.histogram("records_bytes",
			"Size in bytes of records written to the store.",
			prometheus.ExponentialBuckets(256, 4, 9)).WithLabelValues(), // 256 B to 16 MiB
	}
	f.requests = auto.counter("requests_total",
		"Requests by route and outcome.", "route", "outcome")
	f.replays = auto.counter("replays_total",
		"Requests served from a recorded response without reaching the upstream.", "route")
	f.conflicts = auto.counter("conflicts_total",
		"Requests rejected because they conflict with the stored state of their key.", "route", "reason")
	f.rejects = auto.counter("rejects_total",
		"Requests rejected for any reason other than a key conflict.", "route", "reason")
	f.unknownOutcomes = auto.counter("unknown_outcomes_total",
		"Requests that may have been executed but have no recorded response. "+
			"A request lost in an instance crash is counted, with cause=lease, only when a retry takes over its claim. "+
			"If on_unknown_outcome is set to hold, retries are rejected instead, and counted in conflicts_total{reason=outcome_unknown}.", "route", "cause")
	f.lostLeases = auto.counter("lost_leases_total",
		"Forwarded requests whose claim disappeared or was taken over before the response was recorded.", "route")
	f.clientsGone = auto.counter("clients_gone_total",
		"Clients that disconnected before the response to their guarded request was delivered.", "route")
	f.bypasses = auto.counter("bypasses_total",
		"Requests on a webhook route that were forwarded unguarded because they matched it only leniently or their body could not be parsed.", "route", "reason")
	f.would = auto.counter("would_total",
		"Requests passed through in observe mode, by the outcome they would have had in enforce mode.", "route", "outcome")
	f.replayAuths = auto.counter("replay_auths_total",
		"Permission checks made before a replay (replay_auth), by route and result.", "route", "result")
	f.jwksFetches = auto.counter("jwks_fetches_total",
		"Attempts to fetch the JWKS used to verify client tokens. After a failure, the cached keys remain in use.", "result")
	f.storeFailures = auto.counter("store_failures_total",
		"Failed store operations.", "op")
	f.EvictedKeys = auto.counter("store_evicted_keys_total",
		"Keys evicted by the store server, including keys of other applications. A retry whose claim or record was evicted is executed again.").WithLabelValues()
	f.DroppedLogLines = auto.counter("log_dropped_lines_total",
		"Log lines dropped because the log output was blocked.").WithLabelValues()
	f.UnmatchedKeys = auto.counter("unmatched_keys_total",
		"Requests that had an unsafe method and an idempotency key header but matched no route. They passed through unguarded.").WithLabelValues()
	f.configReloads = auto.counter("config_reloads_total",
		"Configuration reloads by result. After a rejected reload, the previous configuration remains active.", "result")
	f.operators = auto.counter("operator_actions_total",
		"Keys resolved, purged, or restored by operators. Each instance reads these from the shared audit log, so do not sum across instances.", "action")
	f.waits = auto.counter("waits_total",
		"Requests that had to wait for an in-progress request with the same key, by result.", "route", "result")
	f.reconciliations = auto.counter("reconciliations_total",
		"Lookups that retries made to recover a lost response, by route and result.", "route", "result")
	f.resends = auto.counter("resends_total",
		"Retries of an unknown outcome that were forwarded under the same operation ID.", "route")
	f.missingOperationIDs = auto.counter("missing_operation_ids_total",
		"Successful responses without the operation ID on a route with on_unknown_outcome set to resend. Each suspends resending for ten minutes.", "route")
	f.lookupChecks = auto.counter("lookup_checks_total",
		"Background checks that a route's lookup finds an operation that has just succeeded, by route and result.", "route", "result")
	f.unusableReferences = auto.counter("unusable_references_total",
		"Forwarded requests whose reference cannot be used for a lookup, by route and reason.", "route", "reason")
	return f
}

// A factory creates and registers collectors.
type factory struct{ promauto.Factory }

func (f factory) counter(name, help string, labels ...string) *prometheus.CounterVec {
	return f.NewCounterVec(prometheus.CounterOpts{Name: "idemproxy_" + name, Help: help}, labels)
}

func (f factory) gauge(name, help string, labels ...string) *prometheus.GaugeVec {
	return f.NewGaugeVec(prometheus.GaugeOpts{Name: "idemproxy_" + name, Help: help}, labels)
}

func (f factory) histogram(name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
	return f.NewHistogramVec(prometheus.HistogramOpts{Name: "idemproxy_" + name, Help: help, Buckets: buckets}, labels)
}
