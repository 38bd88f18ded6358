// Package backlog checks that the proxy's own waits do no harm: the queue that drains a backlog
// gradually or enforces upstream.capacity, and the wait for an upstream that is not ready.
package backlog

import (
	"net/http"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const releases = `idemproxy_store_duration_seconds_count{op="release"}`

// A payment is a request that has been sent with a new key and a unique body.
type payment struct {
	harness.Request
	harness.Pending
}

func pay(p *harness.Proxy) payment {
	req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("order")}
	return payment{req, p.SendAsync(req)}
}

// paySteadily starts n payments, one in each interval.
func paySteadily(p *harness.Proxy, n int, interval time.Duration) (payments []payment) {
	for range n {
		time.Sleep(interval)
		payments = append(payments, pay(p))
	}
	return payments
}

// wantPaid checks that each payment succeeds without a retry, and was executed once.
func wantPaid(t *testing.T, up *harness.Upstream, payments ...payment) {
	t.Helper()
	for _, p := range payments {
		p.Wait(t).WantFresh(t, 201)
		up.WantBodyExecutions(t, p.Body, 1)
	}
}

// A key's time limit in the queue grows with its delay, so most keys of this backlog stay queued
// for over ten seconds.
const (
	backlogSize     = 50
	backlogInterval = 100 * time.Millisecond
)

// A service is an upstream and its proxy. It holds requests for /pay at a gate, because quick
// successes would empty the queue before a test could act.
type service struct {
	*harness.ControlledProxy
	up   *harness.Upstream
	gate *harness.Gate
}

func start(t *testing.T, c harness.Config) *service {
	t.Helper()
	s := &service{gate: harness.NewGate(t)}
	s.up = harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Target == "/pay" {
			s.gate.Wait()
		}
		harness.Created(w, r)
	})
	c.UpstreamURL = s.up.URL
	s.ControlledProxy = harness.StartWithControl(t, c)
	return s
}

// beginDraining builds a backlog during a pause, and returns when the queue has begun to drain.
func (s *service) beginDraining(t *testing.T) []payment {
	t.Helper()
	s.pause().Wait(t).WantFresh(t, 200)
	payments := paySteadily(s.Proxy, backlogSize, backlogInterval)
	s.AwaitWaitingFor(t, "pause", backlogSize)
	s.resume(t)
	s.gate.AwaitArrival(t)
	s.AwaitWaitingFor(t, "backlog", backlogSize/5)
	return payments
}

// pause begins a pause. The response arrives when the running requests have finished.
func (s *service) pause() harness.Pending {
	done := make(harness.Pending, 1)
	go func() {
		res, err := harness.RoundTrip(s.ControlAddr, harness.Request{
			Target: "/pause?for=4m", Host: s.ControlAddr, Header: []string{"Authorization: Bearer " + harness.ControlToken},
		})
		done <- harness.Result{Response: res, Err: err}
	}()
	return done
}

func (s *service) resume(t *testing.T) {
	t.Helper()
	s.Call(t, "POST", "/resume?ready=/health", "").WantFresh(t, 200)
}

// waitsAfter returns how many requests have waited for the given reason, once n payments have been
// counted as executed.
func waitsAfter(t *testing.T, p *harness.Proxy, n int, reason string) int {
	t.Helper()
	p.AwaitMetricAtLeast(t, `requests_total{outcome="executed",route="payments"}`, float64(n))
	p.AwaitInFlight(t, 0)
	return int(p.Waits(t, reason))
}
