package outage

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func TestOutageCostsOnlyTheRequestInFlight(t *testing.T) {
	harness.ForLocalAndSharedStore(t, func(t *testing.T, store harness.Store) {
		s := start(t, harness.Config{Store: store, Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
		done, lost := s.newPayment(), s.newPayment(s.crash)
		first := s.Send(t, done).WantFresh(t, 201)
		if n := len(s.Probes()); n != 1 {
			t.Fatalf("healthy traffic caused %d probes, want only the one after the first success", n)
		}
		wantFirstError(t, s.Send(t, lost))
		s.awaitDown(t)

		waiting := map[*harness.Request]harness.Pending{}
		for range 10 {
			req := s.newPayment()
			waiting[&req] = s.SendAsync(req)
		}
		s.awaitWaiting(t, 10)
		if status := string(s.Call(t, "GET", "/api/status", "").Body); !strings.Contains(status, `"upstream_down"`) {
			t.Errorf("the status does not show the outage: %s", status)
		}
		// None of these waits.
		s.Send(t, done).WantReplayOf(t, first)
		s.Send(t, lost).WantRejected(t, 409, "outcome_unknown")
		s.Send(t, harness.Request{Target: "/unguarded"}).WantFresh(t, 502)

		s.down.Store(false)
		for req, pending := range waiting {
			pending.Wait(t).WantFresh(t, 201)
			s.wantAttempts(t, *req, 1)
		}
		if unknown := s.ListKeys(t, "state=unknown"); len(unknown) != 1 {
			t.Errorf("got %d unknown outcomes, want 1", len(unknown))
		}
	})
}

func TestKeyStaysFreeAfterOutageTimeout(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: "2s", Upstream: "health_path: /health"})
	s.Send(t, s.newPayment(s.crash))
	s.awaitDown(t)
	req := s.newPayment()
	s.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
	s.AwaitMetrics(t, map[string]float64{`rejects_total{reason="upstream_unreachable",route="payments"}`: 1})
	s.down.Store(false)
	harness.Eventually(t, "the retry's execution", func() bool { return s.Send(t, req).Status == 201 })
	s.wantAttempts(t, req, 1)
}

func TestWaitingIsLimitedAndEnds(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath, Limits: "max_concurrent: 1"})
	s.Send(t, s.newPayment(s.crash))
	s.awaitDown(t)
	s.AwaitInFlight(t, 0)
	abandoned, excess, drained := s.newPayment(), s.newPayment(), s.newPayment()
	conn := s.Open(t, abandoned)
	s.awaitWaiting(t, 1)
	s.Send(t, excess).WantRejected(t, 502, "upstream_unreachable")
	conn.Close()
	s.AwaitInFlight(t, 0)
	pending := s.SendAsync(drained)
	s.awaitWaiting(t, 1)
	s.Terminate()
	pending.Wait(t).WantRejected(t, 502, "upstream_unreachable")
	s.AwaitExit()
	for _, req := range []harness.Request{abandoned, excess, drained} {
		s.wantAttempts(t, req, 0)
	}
}

func TestProbeHasOnlyTheHost(t *testing.T) {
	t.Parallel()
	for settings, want := range map[string]string{"": "/", "health_path: /health": "/health"} {
		s := start(t, harness.Config{Routes: holdRoute, Upstream: settings})
		req := s.newPayment(harness.DropConnection())
		req.Header = []string{"Authorization: Bearer " + harness.APIKey, "Cookie: session=1"}
		earlier := len(s.Probes())
		s.Send(t, req).WantRejected(t, 502, "upstream_failed")
		harness.Eventually(t, "a probe", func() bool { return len(s.Probes()) > earlier })
		if p := s.Probes()[earlier]; p.Method != "GET" || p.Target != want || p.Host != "service.example" || len(p.Header) != 2 {
			t.Errorf("got the probe %s %s with Host %s and %v, want GET %s with only Host, Connection, and User-Agent", p.Method, p.Target, p.Host, p.Header, want)
		}
	}
}

func TestNoProbe(t *testing.T) {
	t.Parallel()
	off := start(t, harness.Config{Routes: holdRoute, Upstream: "health_path: none"})
	off.Send(t, off.newPayment(off.crash))
	wantFirstError(t, off.Send(t, off.newPayment()))
	off.wantNoProbe(t, "/pay")
}

func TestRootThatAlwaysFails(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: "5m"})
	s.SetProbeHandler(harness.Text(503, ""))
	s.Send(t, s.newPayment(badGateway))
	s.awaitDown(t)
	for _, pending := range []harness.Pending{s.SendAsync(s.newPayment()), s.SendAsync(s.newPayment())} {
		pending.Wait(t).WantFresh(t, 201)
	}
	s.AwaitLog(t, "upstream probe is unreliable", "GET / fails", "health_path")
}

func TestMadeUpHostStopsNoOther(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
	s.SetProbeHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Host != "service.example" {
			badGateway(w, r)
		}
	})
	madeUp := func(r harness.Request) harness.Request {
		return harness.Request{Raw: strings.Replace(string(r.Bytes()), "service.example", "made-up.example", 1)}
	}
	harness.Eventually(t, "a second probe, which shows that the first has failed", func() bool {
		s.SendAsync(madeUp(s.newPayment(badGateway)))
		return len(s.Probes()) > 1
	})
	s.Send(t, s.newPayment()).WantFresh(t, 201)
}

// Only the probe can stop other clients' keys, however many of one client's requests fail.
func TestFloodOfFailuresStopsNoHealthyOperation(t *testing.T) {
	t.Parallel()
	slow := harness.NewGate(t)
	s := start(t, harness.Config{Routes: resendRoute})
	poisons := []harness.Handler{badGateway, harness.DropConnection(), harness.Text(503, ""), harness.Text(504, "")}
	var flood sync.WaitGroup
	var failures atomic.Int64
	for i := range 40 {
		flood.Go(func() {
			poison := poisons[i%len(poisons)]
			if i < 8 {
				poison = harness.Gated(slow, poison)
			}
			for range 2 {
				req := s.newPayment(poison, poison)
				req.Header = []string{"X-Forwarded-For: 192.0.2.1"}
				if res, err := harness.RoundTrip(s.Proxy.Addr, req); err == nil && res.Status > 500 {
					failures.Add(1)
				}
			}
		})
	}
	for i := 0; i < 50 || failures.Load() < 80 && i < 5000; i++ {
		if s.Send(t, s.newPayment()).WantFresh(t, 201); i == 25 {
			slow.Open()
		}
	}
	if flood.Wait(); failures.Load() != 80 {
		t.Errorf("%d of 80 poison requests failed", failures.Load())
	}
}

// The redelivery of a webhook that waited for its original must not be fed to the outage that freed
// the key.
func TestWaitingDuplicateWaitsForTheUpstream(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: with(holdRoute, "in_flight: wait, in_flight_wait: 60s, release_statuses: [429]"), OutageTimeout: patient, Upstream: healthPath})
	gate := harness.NewGate(t)
	req := s.newPayment(harness.Gated(gate, harness.Text(429, "")))
	original := s.SendAsync(req)
	gate.AwaitArrival(t)
	duplicate := s.StartWaiters(t, 1, req)[0]
	s.Send(t, s.newPayment(s.crash))
	s.awaitDown(t)
	gate.Open()
	original.Wait(t).WantFresh(t, 429)
	s.awaitWaiting(t, 1)
	s.down.Store(false)
	duplicate.Wait(t).WantFresh(t, 201)
	s.wantAttempts(t, req, 2)
}

// A service mesh reports a dead backend with a trailers-only response.
func TestGRPCUnavailableIsNotTheResult(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
	req := s.newPayment(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		s.down.Store(true)
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Status", "14")
	})
	s.Send(t, req).WantFresh(t, 200)
	s.awaitDown(t)
	s.Send(t, req).WantRejected(t, 409, "outcome_unknown")
}

// A gateway accepts connections while its service restarts, so only a probe shows when a pause may
// end.
func TestPauseOutlastsRestartBehindGateway(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{"", "health_path: /health"} {
		s := start(t, harness.Config{Routes: holdRoute, Upstream: settings})
		s.Call(t, "POST", "/pause?for=5m", "")
		s.down.Store(true)
		probes, req := len(s.Probes()), s.newPayment()
		pending := s.SendAsync(req)
		go func() {
			for t.Context().Err() == nil && len(s.Probes()) == probes {
				time.Sleep(10 * time.Millisecond)
			}
			s.down.Store(false)
		}()
		s.Call(t, "POST", "/resume", "")
		pending.Wait(t).WantFresh(t, 201)
		s.wantAttempts(t, req, 1)
	}
}
