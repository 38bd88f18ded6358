package metrics_test

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"idemproxy/internal/metrics"
)

// entries returns the metrics in the order in which they appear in docs/reference/metrics.md, each with
// advice on when to check it. The other table columns come from the registry. An entry that starts
// with # is a heading.
func entries() [][2]string {
	return [][2]string{
		{"# Requests"},
		{"not_ready", "**During an incident.** An instance that is not ready receives no traffic. It is draining or waiting for the store (`admin.ready_requires_store`)."},
		{"requests_total", "For throughput and error rate. If `failed` exceeds the upstream's own error count, check the network between the proxy and the upstream."},
		{"replays_total", "Each replay is a prevented duplicate execution. If there are many, find out why clients retry."},
		{"conflicts_total", "When clients report 409 or 422. `in_progress`: clients retry too early. `key_reuse`: a client sends the same key for different requests. `outcome_unknown`: an operator must resolve the key."},
		{"rejects_total", "When clients report 4xx or 503. After enabling a route, watch `missing_key` and `missing_identity`. During an incident, watch `store_unavailable`, `overloaded`, `record_unreadable` and `identity_unavailable`."},
		{"would_total", "Before switching a route from `observe` to `enforce`, to preview the effect on its clients."},
		{"unmatched_keys_total", "**Always.** Clients assume that these requests are safe to retry. `idemproxy explain METHOD PATH` shows the closest routes."},
		{"bypasses_total", "After adding a webhook route. If these requests come from your sender, its events are [not deduplicated](../guides/webhooks.md#how-deliveries-are-handled)."},
		{"in_flight", "Under load, and while draining. At 0, the instance can be stopped."},
		{"clients_gone_total", "An increase suggests that client timeouts are shorter than the upstream's latency."},
		{"# Unknown outcomes"},
		{"unresolved_keys", "**Always.** Retries with these keys get 409 `outcome_unknown`. Keys of a route that is no longer configured are counted under `route=\"\"`."},
		{"oldest_unresolved_key_age_seconds", "**Always.** Resolve each key before its `unknown_ttl` expires. After that, a retry is executed again."},
		{"unresolved_scan_timestamp_seconds", "To see how current `unresolved_keys` is. A [scan](../operations/stores.md#counting-unresolved-keys) takes longer on a large store."},
		{"unknown_outcomes_total", "**Always.** Each one is an operation that may have been executed but has no response."},
		{"lost_leases_total", "**Always.** An instance was paused, or partitioned from the store, for longer than `lease`."},
		{"unrecorded", "**Always.** The store is or was unreachable, or Redis has fewer replicas than `wait_replicas`. Stopping an instance while this is above 0 loses those responses, and retries get `outcome_unknown`."},
		{"operator_actions_total", "To detect unexpected changes by operators."},
		{"# Latency"},
		{"overhead_seconds", "When requests are slow, to see how much time the proxy and its store add."},
		{"upstream_duration_seconds", "When requests are slow, to see how much time the upstream takes. The slowest response must stay below `upstream.response_timeout`."},
		{"# Store"},
		{"store_unavailable", "**Always.** By default a store outage does not affect readiness. `/readyz` and the log give the reason."},
		{"store_usage_ratio", "**Always.** Above 0.8, add [capacity](../operations/stores.md#capacity), because a full store rejects new keys until old ones expire."},
		{"store_duration_seconds", "When `overhead_seconds` rises. Operations start to fail as latency approaches `store.timeout`."},
		{"store_failures_total", "**Always.** `claim`: requests are rejected, or forwarded unguarded with `on_store_failure: pass-through`. `complete`: responses are not recorded yet. `renew`: leases may expire."},
		{"store_evicted_keys_total", "**Always.** Any eviction can cause a duplicate execution. Set the Redis `maxmemory-policy` to `noeviction`."},
		{"store_data_loss_unacknowledged", "**Always.** Retries with the forgotten keys execute again until you [restore them](../operations/troubleshooting.md#the-store-lost-data)."},
		{"store_data_loss_total", "To see when losses happened. Some losses [go undetected](../operations/stores.md#detecting-data-loss)."},
		{"key_settings_mismatches", "**Always.** Retries of requests from before the change execute again. The log names the route and the setting."},
		{"migration_keys", "During a [migration](../operations/migrate.md), which can end when `state=all` is 0."},
		{"records_bytes", "For capacity planning, or when the store fills up."},
		{"# Limits and waiting"},
		{"buffered_bytes", "As it approaches its limit, requests get 503 `overloaded`."},
		{"max_buffered_bytes", "To see the default of `limits.max_buffered_bytes`, which depends on the container's memory."},
		{"client_memory_bytes", "Unguarded requests get 503 `overloaded` when a quarter of the limit (at most 64 MiB) is left. At the limit, all requests do."},
		{"max_client_memory_bytes", "To see the limit, which is about 40% of the container's memory."},
		{"stalled_clients_disconnected_total", "If it rises, the instance is under attack or needs more memory."},
		{"waiting", "When using `in_flight: wait`."},
		{"waits_total", "`timed_out`: `wait_timeout` is shorter than the upstream's latency. `queue_full`: too many requests are waiting. `took_over`: the key was released during the wait."},
		{"# Authentication, recovery, configuration, and logging"},
		{"jwks_fetches_total", "When `invalid_token` or `identity_unavailable` rejections rise. Without successful fetches, the cached keys go stale."},
		{"replay_auths_total", "When retries are rejected. `denied` is the authorization service's decision; `unavailable` means that the check failed."},
		{"reconciliations_total", "When unknown outcomes are not being reconciled. Only `found` resolves a key; see [reconciliation](../guides/reconciliation.md) for the others."},
		{"lookup_checks_total", "After changing `reconcile`. `failing` means that at least five checks in a row have failed. A single failure may be a declined payment."},
		{"unusable_references_total", "Before relying on `reconcile`. If one of these requests ends with an unknown outcome, an operator must resolve it."},
		{"resends_total", "After an incident on a route with `on_unknown_outcome: resend`, to see that its clients are recovering."},
		{"missing_operation_ids_total", "After deploying the upstream. Any increase means that some of its code does not deduplicate by operation ID."},
		{"config_reloads_total", "After changing the configuration file. If the reload was rejected, the log lists every error."},
		{"file_reload_failures_total", "After rotating a certificate or token. The log names the file."},
		{"log_dropped_lines_total", "When log lines are missing. An increase means that the log collector is not keeping up."},
		{"build_info", "During an upgrade, to see which version each instance runs."},
	}
}

const pageHead = "# Metrics\n\n" +
	"<!-- Generated from the registered metrics: UPDATE_GOLDEN=1 go test ./internal/metrics -run Reference -->\n\n" +
	"The proxy serves Prometheus metrics at `/metrics` on the admin listener (`admin.listen`, `:9090` by default).\n\n" +
	"The `route` label is the name of the matching route, and is empty for requests that match no route. Clients cannot influence label values.\n\n" +
	"The repository includes [alerting rules](../../deploy/prometheus/rules.yaml) and a [Grafana dashboard](../../deploy/grafana/idemproxy.json).\n" +
	"[Troubleshooting](../operations/troubleshooting.md) explains how to respond to the alerts.\n"

const pageFoot = `
## Go runtime and process

The standard ` + "`go_*`" + ` (goroutines, memory, garbage collection) and ` + "`process_*`" + ` (CPU, resident memory, open files) metrics are also exported.
`

// registered returns idemproxy's own metric families, keyed by name without the prefix.
func registered(t *testing.T) map[string]*dto.MetricFamily {
	t.Helper()
	m := metrics.New("1.2.3")
	m.Route("payments").EnableObserveMode()
	m.StoreUsage(map[string]float64{"max_entries": 0, "max_bytes": 0, "max_size": 0, "index": 0, "disk": 0, "maxmemory": 0})
	m.MigrationKeys.WithLabelValues("all")
	m.MigrationKeys.WithLabelValues("unknown")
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

// labels formats the label names of family. For labels with a fixed list of values, it includes the
// values.
func labels(family *dto.MetricFamily) string {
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

// TestMetricsReference checks that docs/reference/metrics.md documents exactly the registered metrics.
func TestMetricsReference(t *testing.T) {
	ours := registered(t)
	var b strings.Builder
	b.WriteString(pageHead)
	for _, e := range entries() {
		if heading, ok := strings.CutPrefix(e[0], "# "); ok {
			fmt.Fprintf(&b, "\n## %s\n\n| Metric | Type | Labels | Description | When to check |\n| --- | --- | --- | --- | --- |\n", heading)
			continue
		}
		family, ok := ours[e[0]]
		if !ok {
			t.Errorf("entries lists unknown metric %s", e[0])
			continue
		}
		delete(ours, e[0])
		fmt.Fprintf(&b, "| `idemproxy_%s` | %s | %s | %s | %s |\n",
			e[0], strings.ToLower(family.GetType().String()), labels(family), family.GetHelp(), e[1])
	}
	b.WriteString(pageFoot)
	for name := range ours {
		t.Errorf("%s is registered but undocumented; add it to entries", name)
	}
	golden(t, "../../docs/reference/metrics.md", b.String())
}

// golden compares the contents of file with want. Set UPDATE_GOLDEN=1 to rewrite the file.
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
		t.Errorf("%s is out of date; rerun with UPDATE_GOLDEN=1 and review the diff", file)
	}
}
