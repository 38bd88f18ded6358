package metrics_test

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"idemproxy/internal/metrics"
)

// entries returns the metrics in the order in which they appear in docs/reference/metrics.md, each
// with an optional note that follows its help text. An entry that starts with # is a heading.
func entries() [][2]string {
	return [][2]string{
		{"# Requests"},
		{"not_ready"},
		{"requests_total"},
		{"replays_total", "Errors are replayed too."},
		{"recorded_errors_total", "A burst usually means that the database of the service was down."},
		{"replayed_errors_total", "Their operations may never have run, and retries with the same key can't change that."},
		{"conflicts_total"},
		{"rejects_total"},
		{"observed_requests_total"},
		{"traffic_warnings_total", "Any client can cause these [warnings](../operations/troubleshooting.md#traffic-warnings), so don't page anyone for them."},
		{"unmatched_keys_total", "`idemproxy explain METHOD PATH` shows the closest routes."},
		{"bypasses_total", "If these requests come from your sender, its events are [not deduplicated](../guides/webhooks.md)."},
		{"in_flight"},
		{"clients_gone_total", "An increase suggests that client timeouts are shorter than the upstream's latency."},
		{"# Unresolved operations"},
		{"unresolved_errors", "[Resolve each key](../operations/unknown-outcomes.md) before its `ttl` expires."},
		{"unresolved_errors_scan_timestamp_seconds"},
		{"unresolved_keys", "Keys of a route that is no longer configured are counted under `route=\"\"`."},
		{"oldest_unresolved_key_age_seconds", "[Resolve each key](../operations/unknown-outcomes.md) before its `unknown_ttl` expires."},
		{"unresolved_scan_timestamp_seconds"},
		{"unknown_outcomes_total"},
		{"forwards_unknown_retries"},
		{"lost_leases_total", "An instance was paused, or partitioned from the store, for longer than `lease`."},
		{"unrecorded_responses", "Stopping an instance while this is above 0 turns those responses into unknown outcomes."},
		{"operator_actions_total"},
		{"# Latency"},
		{"overhead_seconds"},
		{"upstream_duration_seconds"},
		{"# Store"},
		{"store_unavailable", "`/readyz` and the log give the reason."},
		{"store_usage_ratio", "Above 0.8, add [capacity](../operations/stores.md#capacity)."},
		{"store_duration_seconds"},
		{"store_failures_total", "`claim`, and often `get`: requests are rejected, or forwarded unguarded with `on_store_failure: pass-through`. `complete`: responses are not recorded yet. `renew`: leases may expire."},
		{"store_evicted_keys_total", "Set the Redis `maxmemory-policy` to `noeviction`."},
		{"store_data_loss_unacknowledged", "[Follow the runbook](../operations/troubleshooting.md#the-store-lost-data)."},
		{"store_data_loss_total"},
		{"store_replicas_behind", "A [failover](../operations/stores.md#failover) to such a replica can forget keys."},
		{"key_settings_mismatches", "The log names the route and the setting."},
		{"record_size_bytes"},
		{"# Limits and waiting"},
		{"buffered_bytes"},
		{"max_buffered_bytes"},
		{"client_memory_bytes"},
		{"max_client_memory_bytes"},
		{"stalled_clients_disconnected_total", "If it rises, the instance is under attack or needs more memory."},
		{"upstream_learned_limit", "See [Traffic spikes](../operations/running.md#traffic-spikes)."},
		{"waiting", "See [When requests wait](../operations/running.md#when-requests-wait)."},
		{"waits_total", "The result is `resumed` or `gave_up`, except for a duplicate. There, `queue_full` means that too many requests are waiting, and `took_over` that the key was released during the wait."},
		{"# Authentication, recovery, configuration, and logging"},
		{"jwks_fetches_total"},
		{"replay_auths_total", "`denied` is the authorization service's decision; `unavailable` means that the check failed."},
		{"reconciliations_total", "Only `found` resolves a key; see [reconciliation](../guides/exactly-once.md#recover-lost-responses-with-a-lookup) for the others."},
		{"lookup_checks_total", "`failing` means that at least five checks in a row have failed."},
		{"unusable_references_total"},
		{"resends_total"},
		{"recovered_total"},
		{"missing_operation_ids_total"},
		{"config_reloads_total"},
		{"config_last_reload_rejected"},
		{"file_reload_failures_total", "The log names the file."},
		{"log_dropped_lines_total"},
		{"build_info"},
	}
}

const pageHead = "# Metrics\n\n" +
	"<!-- Generated from the registered metrics: make generate -->\n\n" +
	"The proxy serves Prometheus metrics at `/metrics` on the admin listener (`admin.listen`, `:9090` by default).\n\n" +
	"The `route` label is the name of the matching route, and is empty for requests that match no route. Clients cannot influence label values.\n" +
	"Counters start at zero, but a route's histograms appear only when they are first used.\n" +
	"A minor version may change the metrics that are marked [provisional](../operations/upgrades.md#compatibility).\n\n" +
	"To monitor the proxy, start with the included [alerts and dashboard](../operations/running.md#probes-and-metrics).\n"

const pageFoot = `
## Go runtime and process

The standard ` + "`go_*`" + ` (goroutines, memory, garbage collection) and ` + "`process_*`" + ` (CPU, resident memory, open files) metrics are also exported.
`

// registered returns idemproxy's own metric families, keyed by name without the prefix.
func registered(t *testing.T) map[string]*dto.MetricFamily {
	t.Helper()
	m := newMetrics("1.2.3")
	r := m.Route("payments")
	r.EnableObserveMode()
	useHistograms(r)
	m.StoreUsage(map[string]float64{"max_entries": 0, "max_bytes": 0, "max_size": 0, "index": 0, "disk": 0, "maxmemory": 0})
	m.UnresolvedErrors(time.Now(), map[string]metrics.Unresolved{"payments": {}})
	m.UnresolvedKeys(time.Now(), map[string]metrics.Unresolved{"payments": {}})
	parser := expfmt.NewTextParser(model.UTF8Validation)
	parsed, err := parser.TextToMetricFamilies(strings.NewReader(fetchMetrics(t, m, "")))
	if err != nil {
		t.Fatal(err)
	}
	ours := make(map[string]*dto.MetricFamily)
	for name, family := range parsed {
		if short, ok := strings.CutPrefix(name, "idemproxy_"); ok {
			ours[short] = family
		}
	}
	return ours
}

// useHistograms counts a request of each outcome, which creates all of the route's histograms.
func useHistograms(r *metrics.Route) {
	r.Executed(0, 0)
	r.Replayed(0)
	r.Rejected("missing_key", 0)
	r.Released(0, 0)
	r.Failed(0)
}

// labelValues returns the set of values of each label in family.
func labelValues(family *dto.MetricFamily) map[string]map[string]bool {
	values := make(map[string]map[string]bool)
	for _, metric := range family.GetMetric() {
		for _, l := range metric.GetLabel() {
			if values[l.GetName()] == nil {
				values[l.GetName()] = make(map[string]bool)
			}
			values[l.GetName()][l.GetValue()] = true
		}
	}
	return values
}

// formatLabels formats the label names of family. For labels with a fixed list of values, it
// includes the values.
func formatLabels(family *dto.MetricFamily) string {
	values := labelValues(family)
	var names []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if name == "route" || name == "version" || name == "goversion" {
			names = append(names, "`"+name+"`")
			continue
		}
		names = append(names, "`"+name+"`: "+strings.Join(slices.Sorted(maps.Keys(values[name])), ", "))
	}
	return strings.Join(names, "; ")
}

// TestMetricsReference checks that docs/reference/metrics.md documents exactly the registered
// metrics.
func TestMetricsReference(t *testing.T) {
	ours := registered(t)
	var b strings.Builder
	b.WriteString(pageHead)
	for _, e := range entries() {
		if heading, ok := strings.CutPrefix(e[0], "# "); ok {
			fmt.Fprintf(&b, "\n## %s\n\n| Metric | Type | Labels | Description |\n| --- | --- | --- | --- |\n", heading)
			continue
		}
		family, ok := ours[e[0]]
		if !ok {
			t.Errorf("entries lists unknown metric %s", e[0])
			continue
		}
		delete(ours, e[0])
		mark := ""
		if !isStable(t, "idemproxy_"+e[0]) {
			mark = " (provisional)"
		}
		fmt.Fprintf(&b, "| `idemproxy_%s`%s | %s | %s | %s |\n",
			e[0], mark, strings.ToLower(family.GetType().String()), formatLabels(family), strings.TrimSpace(family.GetHelp()+" "+e[1]))
	}
	b.WriteString(pageFoot)
	for name := range ours {
		t.Errorf("%s is registered but undocumented; add it to entries", name)
	}
	golden(t, "../../docs/reference/metrics.md", b.String())
}

// isStable reports whether api/v1.txt lists the metric without the mark "provisional".
func isStable(t *testing.T, name string) bool {
	t.Helper()
	return strings.Contains(read(t, "../../api/v1.txt"), "\nmetric "+name+" ")
}

func TestAlertsUseStableMetrics(t *testing.T) {
	for _, a := range alerts(t) {
		for _, m := range regexp.MustCompile(`\b(idemproxy_\w+?)(_bucket|_count)?\b`).FindAllStringSubmatch(a.Expr, -1) {
			ofProvisionalFeature := m[1] == "idemproxy_lookup_checks_total"
			if !isStable(t, m[1]) && !ofProvisionalFeature {
				t.Errorf("%s uses %s; append its lines to api/v1.txt without the mark \"provisional\"", a.Alert, m[1])
			}
		}
	}
}

// golden compares the contents of file with want. `make generate` sets UPDATE_GOLDEN to rewrite the
// file.
func golden(t *testing.T, file, want string) {
	t.Helper()
	if os.Getenv("UPDATE_GOLDEN") != "" {
		if err := os.WriteFile(file, []byte(want), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s is out of date; run make generate and review the diff", file)
	}
}
