package metrics_test

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
)

func TestTotalsAgreeWithScrape(t *testing.T) {
	m := newMetrics("test")
	m.Route("idle")
	r := m.Route("payments")
	r.Executed(time.Second, 4*time.Second)
	r.Replayed(time.Second)
	r.Rejected("key_reuse", time.Second)
	r.Rejected("unlisted", time.Second)
	r.UnknownOutcomes.Inc(string(dedup.CauseReset))
	r.Observed("replayed")
	r.InFlight.Inc()
	r.RecordedErrors.Add(3)
	r.ReplayedErrors.Inc()
	r.Waiting("store").Inc()
	r.Waiting("pause").Inc()
	m.StoreOperation(metrics.OpClaim, time.Second, false)

	totals := m.Totals()
	scraped := scrape(t, m)
	byLabel := func(family string) map[string]int64 {
		counts := map[string]int64{}
		for labels, n := range scraped["idemproxy_"+family+"_total"] {
			if label, ok := strings.CutSuffix(labels, ",route=payments"); ok {
				_, value, _ := strings.Cut(label, "=")
				counts[value] = int64(n)
			}
		}
		return counts
	}
	want := metrics.Counts{
		InFlight: 1, Waiting: 2, RecordedErrors: 3, ReplayedErrors: 1,
		Requests: byLabel("requests"), Conflicts: byLabel("conflicts"), Rejects: byLabel("rejects"),
		UnknownOutcomes: byLabel("unknown_outcomes"), Would: byLabel("observed_requests"),
		Overhead: metrics.Timing{Count: 4, Seconds: 4}, Upstream: metrics.Timing{Count: 1, Seconds: 4},
	}
	if got := totals.Routes["payments"]; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
	if got := totals.Store["claim"]; got != (metrics.Timing{Count: 1, Seconds: 1}) {
		t.Errorf("got the claims %+v, want one of a second", got)
	}
	if got := scraped["idemproxy_upstream_duration_seconds"]; len(got) != 1 || totals.Routes["idle"].Would != nil {
		t.Errorf("Totals created series for the idle route: %v, %+v", got, totals.Routes["idle"])
	}
}
