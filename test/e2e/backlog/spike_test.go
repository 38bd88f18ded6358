package backlog

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

const learnedLimit = "idemproxy_upstream_learned_limit"

// These tests don't run beside others, because only a rejection within 250 ms teaches a limit.

// A spike is a full service, and the payments that have been sent to its proxy.
type spike struct {
	*service
	payments []payment
}

// startSpike fills a service, whose handler for further requests is overflow. It adds payments
// until the proxy has confirmed a limit, and queueLength of them are waiting.
func startSpike(t *testing.T, c harness.Config, overflow harness.Handler) *spike {
	t.Helper()
	c.Routes = harness.PaymentsRoute
	c.Log = "level: info"
	s := &spike{service: start(t, c)}
	var rejected atomic.Int64
	s.up.SetHandler(pooled(capacity, harness.Gated(s.gate, harness.Created), func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		rejected.Add(1)
		overflow(w, r)
	}))

	s.payments = paySteadily(s.Proxy, capacity, 0)
	for range capacity {
		s.gate.AwaitArrival(t)
	}

	// Two rejections set the limit, and a third makes it hold for 2 s. After a fourth, it holds for
	// 8 s, and is then given up because the gate lets nothing through. The queue must be full
	// early, so the payments are counted here instead of in slow scrapes of the metrics.
	harness.Eventually(t, "a confirmed limit", func() bool {
		queued := len(s.payments) - answered(s.payments) - capacity
		missing := 1 - queued
		if rejected.Load() >= 3 {
			missing = queueLength + 1 - queued
		}
		s.payments = append(s.payments, paySteadily(s.Proxy, missing, 0)...)
		return rejected.Load() >= 4 && s.Waiting(t, "backlog") >= queueLength && s.Metric(t, learnedLimit) == capacity
	})
	return s
}

// unsent returns the payments that have not reached the service.
func (s *spike) unsent() (unsent []payment) {
	sent := map[string]bool{}
	for _, r := range s.up.Requests() {
		sent[string(r.Body)] = true
	}
	for _, p := range s.payments {
		if !sent[p.Body] {
			unsent = append(unsent, p)
		}
	}
	return unsent
}

func TestSpikeTeachesLimit(t *testing.T) {
	for name, overflow := range map[string]harness.Handler{
		"502": harness.Text(502, "full"), "503": harness.Text(503, "full"), "broken connection": harness.DropConnection(),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startSpike(t, harness.Config{Store: harness.MemoryStore()}, overflow)
			status := string(s.Call(t, "GET", "/api/status", "").WantFresh(t, 200).Body)
			if !strings.Contains(status, `"learned_limit"`) || !strings.Contains(status, "the limit is 2 at a time") {
				t.Errorf("the status doesn't show the limit: %s", status)
			}
			s.AwaitLog(t, "learned limit applies", "upstream.capacity")

			s.up.SetHandler(harness.Created)
			s.gate.Open()
			wantPaid(t, s.up, s.unsent()...)
			s.AwaitLog(t, "learned limit ended")
			s.AwaitMetrics(t, map[string]float64{learnedLimit: 0})
		})
	}
}

func TestCrashDuringSpikeBlocksNoWaitingKey(t *testing.T) {
	s := startSpike(t, harness.Config{Store: harness.RedisStore(t)}, harness.Text(503, "full"))
	s.Kill()
	s.up.SetHandler(harness.Created)
	s.gate.Open()
	waiting := s.unsent()
	if len(waiting) < queueLength/2 {
		t.Fatalf("%d payments were waiting, want about %d", len(waiting), queueLength)
	}

	s.Relaunch()
	for _, p := range waiting {
		wantPaid(t, s.up, payment{p.Request, s.SendAsync(p.Request)})
	}
}
