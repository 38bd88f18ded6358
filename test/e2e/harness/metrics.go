package harness

import (
	"maps"
	"os"
	"strconv"
	"strings"
	"testing"
)

// Metrics scrapes /metrics, checks that the output contains no secrets, and returns the values
// keyed by series.
func (p *Proxy) Metrics(t *testing.T) map[string]float64 {
	t.Helper()
	res, err := RoundTrip(p.AdminAddr, Request{Method: "GET", Target: "/metrics"})
	if err != nil || res.Status != 200 {
		t.Fatalf("scrape metrics: %v, %v", res, err)
	}
	text := string(res.Body)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.Secrets {
		if strings.Contains(text, s) {
			t.Errorf("the metrics contain %q, which a client sent", s)
		}
	}
	series := map[string]float64{}
	for line := range strings.Lines(text) {
		if at := strings.LastIndexByte(line, ' '); at > 0 && line[0] != '#' {
			series[line[:at]], _ = strconv.ParseFloat(strings.TrimSpace(line[at:]), 64)
		}
	}
	return series
}

// Metric returns the value of a series, or 0 if the series doesn't exist.
func (p *Proxy) Metric(t *testing.T, series string) float64 {
	t.Helper()
	return p.Metrics(t)[series]
}

// MemoryKiB returns a field of /proc/PID/status, such as VmRSS (current) or VmHWM (peak).
func (p *Proxy) MemoryKiB(t *testing.T, name string) int {
	t.Helper()
	status, err := os.ReadFile("/proc/" + strconv.Itoa(p.Cmd.Process.Pid) + "/status")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if rest, ok := strings.CutPrefix(line, name+":"); ok {
			kib, err := strconv.Atoi(strings.TrimSuffix(strings.TrimSpace(rest), " kB"))
			if err != nil {
				t.Fatal(err)
			}
			return kib
		}
	}
	t.Fatalf("the process status has no %s field", name)
	return 0
}

// AwaitMetrics waits until each series in want has the expected value. Series names omit the
// "idemproxy_" prefix.
func (p *Proxy) AwaitMetrics(t *testing.T, want map[string]float64) {
	t.Helper()
	got := maps.Clone(want)
	if !Poll(func() bool {
		all := p.Metrics(t)
		for series := range want {
			got[series] = all["idemproxy_"+series]
		}
		return maps.Equal(got, want)
	}) {
		t.Fatalf("got metrics %v,\nwant %v", got, want)
	}
}

// AwaitMetricAtLeast waits until a series reaches the given minimum. The series name omits the
// "idemproxy_" prefix.
func (p *Proxy) AwaitMetricAtLeast(t *testing.T, series string, least float64) {
	t.Helper()
	Eventually(t, series+" grown", func() bool { return p.Metric(t, "idemproxy_"+series) >= least })
}

// AwaitInFlight waits until the payments route is serving n requests.
func (p *Proxy) AwaitInFlight(t *testing.T, n float64) {
	t.Helper()
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: n})
}

// AwaitObserved waits until the payments route, running in observe mode, has counted n requests
// with the given outcome.
func (p *Proxy) AwaitObserved(t *testing.T, outcome string, n float64) {
	t.Helper()
	p.AwaitMetrics(t, map[string]float64{`observed_requests_total{outcome="` + outcome + `",route="payments"}`: n})
}

// Waiting returns the number of requests, on all routes, that are waiting for the given reason.
func (p *Proxy) Waiting(t *testing.T, reason string) float64 {
	t.Helper()
	return p.sumMetrics(t, `idemproxy_waiting{reason="`+reason+`"`)
}

// Waits returns the number of finished requests, on all routes, that have waited for the given
// reason.
func (p *Proxy) Waits(t *testing.T, reason string) float64 {
	t.Helper()
	return p.sumMetrics(t, `idemproxy_waits_total{reason="`+reason+`"`)
}

// AwaitWaitingFor waits until at least n requests are waiting for the given reason.
func (p *Proxy) AwaitWaitingFor(t *testing.T, reason string, n float64) {
	t.Helper()
	Eventually(t, "requests waiting with reason "+reason, func() bool { return p.Waiting(t, reason) >= n })
}

// sumMetrics returns the sum of the series that begin with prefix.
func (p *Proxy) sumMetrics(t *testing.T, prefix string) (sum float64) {
	t.Helper()
	for series, value := range p.Metrics(t) {
		if strings.HasPrefix(series, prefix) {
			sum += value
		}
	}
	return sum
}
