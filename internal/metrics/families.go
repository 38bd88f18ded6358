package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// families are the collectors that have labels, and the one histogram without.
type families struct {
	requests        *prometheus.CounterVec
	replays         *prometheus.CounterVec
	conflicts       *prometheus.CounterVec
	rejects         *prometheus.CounterVec
	unknownOutcomes *prometheus.CounterVec
	lostLeases      *prometheus.CounterVec
	clientsGone     *prometheus.CounterVec
	stuckKeys       *prometheus.CounterVec
	would           *prometheus.CounterVec
	replayAuths     *prometheus.CounterVec
	jwksFetches     *prometheus.CounterVec
	storeFailures   *prometheus.CounterVec
	configReloads   *prometheus.CounterVec
	waits           *prometheus.CounterVec
	asks            *prometheus.CounterVec
	operators       *prometheus.CounterVec
	inFlight        *prometheus.GaugeVec
	waiting         *prometheus.GaugeVec
	unrecorded      *prometheus.GaugeVec
	storeDuration   *prometheus.HistogramVec
	upstream        *prometheus.HistogramVec
	overhead        *prometheus.HistogramVec
	records         prometheus.Histogram
	storeDown       prometheus.Gauge
	evictedKeys     prometheus.Counter
	fileFailures    prometheus.Counter
	logDropped      prometheus.Counter
	unmatchedKeys   prometheus.Counter
}

func newFamilies(registry *prometheus.Registry) families {
	registered := factory{promauto.With(registry)}
	f := families{
		inFlight:   registered.gauge("in_flight", "Requests being served now.", "route"),
		waiting:    registered.gauge("waiting", "Requests waiting for another with the same key now.", "route"),
		unrecorded: registered.gauge("unrecorded", "Responses, and other ends of requests, that the store has not taken yet. They wait in this replica's memory.", "route"),
		storeDuration: registered.histogram("store_duration_seconds",
			"Time of store operations in seconds, failed ones included.",
			[]float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5}, "op"),
		upstream: registered.histogram("upstream_duration_seconds",
			"Time from sending a guarded request to the end of the upstream's response in seconds.",
			[]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}, "route"),
		overhead: registered.histogram("overhead_seconds",
			"Seconds by which the proxy and its store delayed the start of a guarded response. Excludes upload, download, upstream and waiting time.",
			[]float64{.00005, .0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1}, "route", "outcome"),
		storeDown: registered.NewGauge(prometheus.GaugeOpts{
			Name: "idemproxy_store_unavailable",
			Help: "1 if the latest probe found the store down, full or unsafe, else 0.",
		}),
		fileFailures: registered.NewCounter(prometheus.CounterOpts{
			Name: "idemproxy_file_reload_failures_total",
			Help: "Failed reloads of certificate, key and token files. A file that stays broken counts once a minute while it is in use.",
		}),
		records: registered.NewHistogram(prometheus.HistogramOpts{
			Name:    "idemproxy_records_bytes",
			Help:    "Size of the records handed to the store in bytes.",
			Buckets: prometheus.ExponentialBuckets(256, 4, 9), // 256 B to 16 MiB
		}),
	}
	f.addCounters(registered)
	return f
}

func (f *families) addCounters(registered factory) {
	f.requests = registered.counter("requests_total",
		"Requests, by rule and by how each ended.", "route", "outcome")
	f.replays = registered.counter("replays_total",
		"Requests that got a recorded response, and never reached the upstream.", "route")
	f.conflicts = registered.counter("conflicts_total",
		"Requests refused because of what was found under their key.", "route", "reason")
	f.rejects = registered.counter("rejects_total",
		"Requests refused for any reason other than what was found under their key.", "route", "reason")
	f.unknownOutcomes = registered.counter("unknown_outcomes_total",
		"Requests that may have been executed although no response of theirs was recorded. "+
			"Those of a replica that died are counted here (cause lease) only when another takes its claim over; "+
			"under on_unknown_outcome: hold they are seen in conflicts_total{reason=outcome_unknown}.", "route", "cause")
	f.lostLeases = registered.counter("lost_leases_total",
		"Executions whose claim was found gone or somebody else's before they were recorded.", "route")
	f.clientsGone = registered.counter("clients_gone_total",
		"Clients that hung up before the response to their guarded request was delivered.", "route")
	f.stuckKeys = registered.counter("stuck_keys_total",
		"Keys that may be refused until their ttl ends although nothing was executed: the store did not respond to their claims, and there was no room to withdraw more of these.", "route")
	f.would = registered.counter("would_total",
		"Requests of rules in mode observe, all of them passed through, by what enforce would have done with them.", "route", "outcome")
	f.replayAuths = registered.counter("replay_auths_total",
		"Questions to replay_auth, by rule and result.", "route", "result")
	f.jwksFetches = registered.counter("jwks_fetches_total",
		"Attempts to fetch the keys of clients' tokens; on a failure those at hand stay in use.", "result")
	f.storeFailures = registered.counter("store_failures_total",
		"Store operations that failed.", "op")
	f.evictedKeys = registered.NewCounter(prometheus.CounterOpts{
		Name: "idemproxy_store_evicted_keys_total",
		Help: "Keys that the store's server was seen to evict, of whatever program. Evicted claims and records are executed again.",
	})
	f.logDropped = registered.NewCounter(prometheus.CounterOpts{
		Name: "idemproxy_log_dropped_lines_total",
		Help: "Lines of the log that were dropped because nobody read it.",
	})
	f.unmatchedKeys = registered.NewCounter(prometheus.CounterOpts{
		Name: "idemproxy_unmatched_keys_total",
		Help: "Requests that may change something, have a header of a key, and match no rule: nothing guards them.",
	})
	f.configReloads = registered.counter("config_reloads_total",
		"Attempts to load the configuration again; when it is refused the old one stays in force.", "result")
	f.operators = registered.counter("operator_actions_total",
		"Keys that operators resolved or purged, as the store's audit log tells every replica.", "action")
	f.asks = registered.counter("status_requests_total",
		"Questions of clients about a key, by what they were told.", "route", "state")
	f.waits = registered.counter("waits_total",
		"Requests that had to wait for another with the same key, by how that ended.", "route", "result")
}

// A factory makes collectors and registers them.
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
