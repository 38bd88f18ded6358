package metrics_test

import (
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"idemproxy/internal/control"
	"idemproxy/internal/control/keyadmin"
	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy"
)

// TestSeriesStartAtZero checks the initial values. TestMetricsReference checks which series exist.
func TestSeriesStartAtZero(t *testing.T) {
	m := newMetrics("1.2.3")
	m.Route("payments")
	if got := nonzeroSeries(t, m); len(got) != 0 {
		t.Errorf("got nonzero series %v, want none", got)
	}
	got := scrape(t, m)
	for labels, value := range got["idemproxy_build_info"] {
		if !strings.HasPrefix(labels, "goversion=go") || !strings.HasSuffix(labels, ",version=1.2.3") || value != 1 {
			t.Errorf("build_info{%s} = %v, want 1 with goversion and version labels", labels, value)
		}
	}
	for _, name := range []string{"go_goroutines", "process_resident_memory_bytes", "idemproxy_build_info"} {
		if len(got[name]) != 1 {
			t.Errorf("%s is missing", name)
		}
	}
}

func TestRouteHasOnlyHistogramsThatItUses(t *testing.T) {
	m := newMetrics("1.2.3")
	r := m.Route("payments")
	for _, want := range []int{0, 1} {
		got := scrape(t, m)
		for _, name := range []string{"idemproxy_overhead_seconds", "idemproxy_upstream_duration_seconds"} {
			if len(got[name]) != want {
				t.Errorf("after %d requests, got %s%v, want %[1]d histograms", want, name, got[name])
			}
		}
		r.Executed(time.Millisecond, time.Millisecond)
	}
}

func TestEvents(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		event func(*metrics.Metrics, *metrics.Route)
		want  map[string]float64 // expected value of each series; for a histogram, the sample count
	}{
		"executed": {
			func(_ *metrics.Metrics, r *metrics.Route) { r.Executed(ms, ms) },
			map[string]float64{
				"idemproxy_requests_total{outcome=executed,route=payments}":   1,
				"idemproxy_overhead_seconds{outcome=executed,route=payments}": 1,
				"idemproxy_upstream_duration_seconds{route=payments}":         1,
			},
		},
		"replayed": {
			func(_ *metrics.Metrics, r *metrics.Route) { r.Replayed(ms) },
			map[string]float64{
				"idemproxy_requests_total{outcome=replayed,route=payments}":   1,
				"idemproxy_overhead_seconds{outcome=replayed,route=payments}": 1,
				"idemproxy_replays_total{route=payments}":                     1,
			},
		},
		"passed through": {
			func(_ *metrics.Metrics, r *metrics.Route) { r.PassedThrough.Inc() },
			map[string]float64{"idemproxy_requests_total{outcome=passed_through,route=payments}": 1},
		},
		"released": {
			func(_ *metrics.Metrics, r *metrics.Route) { r.Released(ms, ms) },
			map[string]float64{
				"idemproxy_requests_total{outcome=released,route=payments}":   1,
				"idemproxy_overhead_seconds{outcome=released,route=payments}": 1,
				"idemproxy_upstream_duration_seconds{route=payments}":         1,
			},
		},
		"failed, outcome unknown": {
			func(_ *metrics.Metrics, r *metrics.Route) {
				r.Failed(ms)
				r.UnknownOutcomes.Inc(string(dedup.CauseTimeout))
			},
			map[string]float64{
				"idemproxy_requests_total{outcome=failed,route=payments}":        1,
				"idemproxy_overhead_seconds{outcome=failed,route=payments}":      1,
				"idemproxy_unknown_outcomes_total{cause=timeout,route=payments}": 1,
			},
		},
		"observed": {
			func(_ *metrics.Metrics, r *metrics.Route) {
				r.EnableObserveMode()
				r.Observed("replayed")
				r.Observed("upstream_failed")
				r.Observed("key_reuse")
				r.Observed("key-4711")
			},
			map[string]float64{
				"idemproxy_observed_requests_total{outcome=replayed,route=payments}":        1,
				"idemproxy_observed_requests_total{outcome=upstream_failed,route=payments}": 1,
				"idemproxy_observed_requests_total{outcome=key_reuse,route=payments}":       1,
				"idemproxy_observed_requests_total{outcome=other,route=payments}":           1,
			},
		},
		"lease lost, client gone": {
			func(_ *metrics.Metrics, r *metrics.Route) {
				r.LostLeases.Inc()
				r.ClientsGone.Inc()
				r.Unrecorded.Add(1)
			},
			map[string]float64{
				"idemproxy_lost_leases_total{route=payments}":    1,
				"idemproxy_clients_gone_total{route=payments}":   1,
				"idemproxy_unrecorded_responses{route=payments}": 1,
			},
		},
		"replay auth and JWKS fetches": {
			func(m *metrics.Metrics, r *metrics.Route) {
				r.ReplayAuths.Inc("denied")
				m.JWKSFetch(true)
				m.JWKSFetch(false)
			},
			map[string]float64{
				"idemproxy_replay_auths_total{result=denied,route=payments}": 1,
				"idemproxy_jwks_fetches_total{result=success}":               1,
				"idemproxy_jwks_fetches_total{result=failure}":               1,
			},
		},
		"in flight": {
			func(_ *metrics.Metrics, r *metrics.Route) {
				r.InFlight.Inc()
				r.InFlight.Inc()
				r.InFlight.Dec()
			},
			map[string]float64{"idemproxy_in_flight{route=payments}": 1},
		},
		"waiting": {
			func(_ *metrics.Metrics, r *metrics.Route) {
				r.Waiting("store").Inc()
				r.Waiting("store").Inc()
				r.Waiting("store").Dec()
				r.Waited("duplicate", "replayed")
			},
			map[string]float64{
				"idemproxy_waiting{reason=store,route=payments}":                         1,
				"idemproxy_waits_total{reason=duplicate,result=replayed,route=payments}": 1,
			},
		},
		"store": {
			func(m *metrics.Metrics, _ *metrics.Route) {
				m.StoreOperation(metrics.OpClaim, ms, false)
				m.StoreOperation(metrics.OpClaim, ms, true)
			},
			map[string]float64{
				"idemproxy_store_duration_seconds{op=claim}": 2,
				"idemproxy_store_failures_total{op=claim}":   1,
			},
		},
		"bytes": {
			func(m *metrics.Metrics, _ *metrics.Route) {
				m.Buffered.Add(10)
				m.Buffered.Add(-3)
				m.MaxBuffered.Set(9)
				m.RecordSizes.Observe(300)
			},
			map[string]float64{"idemproxy_buffered_bytes{}": 7, "idemproxy_max_buffered_bytes{}": 9, "idemproxy_record_size_bytes{}": 1},
		},
		"reloads": {
			func(m *metrics.Metrics, _ *metrics.Route) {
				m.Reloads.Inc("success")
				m.Reloads.Inc("rejected")
				m.Reloads.Inc("rejected")
			},
			map[string]float64{
				"idemproxy_config_reloads_total{result=success}":  1,
				"idemproxy_config_reloads_total{result=rejected}": 2,
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMetrics("test")
			test.event(m, m.Route("payments"))
			if got := nonzeroSeries(t, m); !maps.Equal(got, test.want) {
				t.Errorf("got %v\nwant %v", got, test.want)
			}
		})
	}
}

func TestRejectedCountsByCode(t *testing.T) {
	check := func(code, series string) {
		t.Helper()
		m := newMetrics("test")
		m.Route("payments").Rejected(code, time.Millisecond)
		want := map[string]float64{
			"idemproxy_requests_total{outcome=rejected,route=payments}":   1,
			"idemproxy_overhead_seconds{outcome=rejected,route=payments}": 1,
			series: 1,
		}
		if got := nonzeroSeries(t, m); !maps.Equal(got, want) {
			t.Errorf("%s: got %v\nwant %v", code, got, want)
		}
	}
	for _, code := range proxy.MetricLabels().Conflicts {
		check(code, "idemproxy_conflicts_total{reason="+code+",route=payments}")
	}
	for _, code := range proxy.MetricLabels().Rejects {
		check(code, "idemproxy_rejects_total{reason="+code+",route=payments}")
	}
}

// Cardinality must stay bounded even if a caller passes an arbitrary label value.
func TestUnknownLabelValuesAreCountedAsOther(t *testing.T) {
	m := newMetrics("test")
	r := m.Route("payments")
	for _, foreign := range []string{"key-4711", "", "a\xff\n\"}", strings.Repeat("x", 10000)} {
		r.Rejected(foreign, time.Millisecond)
		r.UnknownOutcomes.Inc(foreign)
		m.StoreOperation(metrics.StoreOp(foreign), time.Millisecond, true)
	}
	got := nonzeroSeries(t, m)
	want := map[string]float64{
		"idemproxy_requests_total{outcome=rejected,route=payments}":    4,
		"idemproxy_overhead_seconds{outcome=rejected,route=payments}":  4,
		"idemproxy_rejects_total{reason=other,route=payments}":         4,
		"idemproxy_unknown_outcomes_total{cause=other,route=payments}": 4,
		"idemproxy_store_duration_seconds{op=other}":                   4,
		"idemproxy_store_failures_total{op=other}":                     4,
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

func TestRouteIsCachedByName(t *testing.T) {
	m := newMetrics("test")
	var same sync.Map
	var group sync.WaitGroup
	for range 16 {
		group.Go(func() {
			r := m.Route("payments")
			r.PassedThrough.Inc()
			same.Store(r, true)
		})
	}
	group.Wait()
	n := 0
	same.Range(func(_, _ any) bool { n++; return true })
	if n != 1 {
		t.Errorf("got %d Routes for one name, want 1", n)
	}
	if m.Route("orders") == m.Route("payments") {
		t.Error("two different names share a Route")
	}
	if got := scrape(t, m)["idemproxy_requests_total"]["outcome=passed_through,route=payments"]; got != 16 {
		t.Errorf("passed_through = %v, want 16", got)
	}
}

func TestLint(t *testing.T) {
	m := newMetrics("test")
	m.Route("payments")
	problems, err := promlint.New(strings.NewReader(fetchMetrics(t, m, ""))).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		if strings.HasPrefix(p.Metric, "idemproxy_") {
			t.Errorf("%s: %s", p.Metric, p.Text)
		}
	}
}

func TestHandlerServesOpenMetrics(t *testing.T) {
	m := newMetrics("test")
	if text := fetchMetrics(t, m, "application/openmetrics-text;version=1.0.0"); !strings.HasSuffix(text, "# EOF\n") {
		t.Error("response does not end with the OpenMetrics EOF marker")
	}
}

func TestHotPathDoesNotAllocate(t *testing.T) {
	m := newMetrics("test")
	r := m.Route("payments")
	allocs := testing.AllocsPerRun(100, func() {
		r.InFlight.Inc()
		m.StoreOperation(metrics.OpClaim, time.Millisecond, false)
		m.Buffered.Add(1)
		m.RecordSizes.Observe(300)
		r.Executed(time.Millisecond, time.Millisecond)
		r.Rejected("in_progress", time.Millisecond)
		r.InFlight.Dec()
	})
	if allocs != 0 {
		t.Errorf("got %v allocations per request, want 0", allocs)
	}
}

// newMetrics returns the metrics as the daemon creates them.
func newMetrics(version string) *metrics.Metrics {
	labels := proxy.MetricLabels()
	labels.Reloads = metrics.Values(control.ReloadResults()...)
	labels.Actions = metrics.Values(keyadmin.ActionResolve, keyadmin.ActionPurge)
	return metrics.New(version, labels)
}
