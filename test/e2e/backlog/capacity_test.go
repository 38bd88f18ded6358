package backlog

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

const (
	capacity        = 2
	capacitySetting = "capacity: 2"
	queueLength     = 10 // after fill
)

// startPool starts a service that fails the test if it gets more than capacity requests at a time.
func startPool(t *testing.T, c harness.Config) *service {
	t.Helper()
	c.Upstream, c.Routes = capacitySetting, harness.PaymentsRoute
	s := start(t, c)
	s.up.SetHandler(pooled(capacity, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		switch r.Target {
		case "/pay":
			s.gate.Wait()
		case "/pay?v=1":
			w.Header().Set("Location", "/pay?v=2")
			w.WriteHeader(http.StatusTemporaryRedirect)
			return
		}
		time.Sleep(10 * time.Millisecond) // lets requests overlap
		harness.Created(w, r)
	}, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		t.Error("the service's capacity was exceeded")
		w.WriteHeader(http.StatusInternalServerError)
	}))
	return s
}

// fill returns capacity payments that are held at the gate, followed by queueLength that wait for
// their turns.
func (s *service) fill(t *testing.T) []payment {
	t.Helper()
	payments := paySteadily(s.Proxy, capacity, 0)
	for range capacity {
		s.gate.AwaitArrival(t)
	}
	// Send them together. They may wait for only 30 s, which one scrape of the metrics for each
	// would use up on a busy machine.
	payments = append(payments, paySteadily(s.Proxy, queueLength, 0)...)
	s.AwaitWaitingFor(t, "backlog", queueLength)
	return payments
}

func TestSpikeStaysWithinCapacity(t *testing.T) {
	t.Parallel()
	for protocol, client := range harness.HTTPClients(t) {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			const keys = 60
			s := startPool(t, harness.Config{Store: harness.RedisStore(t)})
			old := harness.Request{Target: "/pay?v=2", Key: harness.NewKey()}
			first := s.Send(t, old).WantFresh(t, 201)
			var clients sync.WaitGroup
			t.Cleanup(clients.Wait)
			for range keys {
				clients.Go(func() {
					body := harness.Unique("order")
					if res := s.PostKey(t.Context(), t, client, harness.NewKey(), body); res.StatusCode != 201 {
						t.Errorf("got status %d, want 201", res.StatusCode)
					}
					s.up.WantBodyExecutions(t, body, 1)
				})
			}
			for range capacity {
				s.gate.AwaitArrival(t)
			}
			s.AwaitWaitingFor(t, "backlog", keys-capacity)
			wantKeys(t, s.ControlledProxy, "", 1+capacity)
			s.Send(t, old).WantReplayOf(t, first)
			s.gate.Open()
			clients.Wait()
			s.up.WantExecutions(t, 1+keys)
			client.CloseIdleConnections()
		})
	}
}

func TestFullQueueLeavesKeyFree(t *testing.T) {
	t.Parallel()
	const maxWaiting = 20
	s := startPool(t, harness.Config{Store: harness.MemoryStore(), Limits: fmt.Sprint("max_concurrent: ", maxWaiting)})
	payments := s.fill(t)
	payments = append(payments, paySteadily(s.Proxy, maxWaiting-queueLength, 0)...)
	s.AwaitWaitingFor(t, "backlog", maxWaiting)
	extra := pay(s.Proxy)
	wantOverloaded(t, extra)
	wantKeys(t, s.ControlledProxy, "", capacity)
	s.gate.Open()
	wantPaid(t, s.up, payments...)
	wantPaid(t, s.up, payment{extra.Request, s.SendAsync(extra.Request)})
}

func wantOverloaded(t *testing.T, payments ...payment) {
	t.Helper()
	for _, p := range payments {
		res := p.Wait(t)
		res.WantRejected(t, 503, "overloaded")
		res.WantRetryHeaders(t, "overloaded")
	}
}

func TestRedirectHopTakesTurn(t *testing.T) {
	t.Parallel()
	s := startPool(t, harness.Config{Store: harness.MemoryStore()})
	root := harness.Request{Target: "/pay?v=1", Key: harness.NewKey(), Body: "x"}
	redirect := s.Send(t, root).WantFresh(t, 307)
	payments := s.fill(t)

	hop := root
	hop.Target = redirect.Get("Location")
	pending := s.SendAsync(hop)
	s.AwaitWaitingFor(t, "backlog", queueLength+1)
	wantKeys(t, s.ControlledProxy, "", 1+capacity)
	s.Send(t, root).WantReplayOf(t, redirect)
	s.gate.Open()
	first := pending.Wait(t).WantFresh(t, 201)
	s.Send(t, hop).WantReplayOf(t, first)
	s.up.WantBodyExecutions(t, "x", 2)
	wantPaid(t, s.up, payments...)
}

func TestStreamKeepsTurn(t *testing.T) {
	t.Parallel()
	for _, routes := range []string{harness.PaymentsRoute, statusOnlyRoute} {
		s := start(t, harness.Config{Store: harness.MemoryStore(), Upstream: "capacity: 1", Routes: routes})
		s.up.SetHandler(harness.TwoEvents("text/event-stream", s.gate))
		stream := s.PostKey(t.Context(), t, harness.H2CClient(t), harness.NewKey(), "x")
		s.up.SetHandler(harness.Created)
		next := pay(s.Proxy)
		s.AwaitWaitingFor(t, "backlog", 1)
		s.up.WantExecutions(t, 1)
		s.gate.Open()
		if events, err := io.ReadAll(stream.Body); err != nil || string(events) != "one\n\ntwo\n\n" {
			t.Errorf("got %q and error %v, want both events", events, err)
		}
		wantPaid(t, s.up, next)
	}
}

const statusOnlyRoute = `  - {name: payments, path: /pay, record_response: status}`

func TestSlowReaderHoldsNoTurn(t *testing.T) {
	t.Parallel()
	const size = 16 * harness.MiB // more than the sockets' buffers hold
	s := start(t, harness.Config{
		Store: harness.MemoryStore(), Upstream: "capacity: 1", Server: "send_timeout: 4m", Routes: statusOnlyRoute,
	})
	s.up.SetHandler(harness.Text(201, strings.Repeat("x", size)))
	download := s.PostKey(t.Context(), t, harness.H2CClient(t), harness.NewKey(), "x")
	s.up.SetHandler(harness.Created)
	wantPaid(t, s.up, pay(s.Proxy))
	if n, err := io.Copy(io.Discard, download.Body); err != nil || n != size {
		t.Errorf("got %d bytes and error %v, want the whole response", n, err)
	}
}

// Such clients get no 503, so IdemproxyOverloaded needs this series to notice calls that hang.
func TestClientThatLeavesQueueIsCounted(t *testing.T) {
	t.Parallel()
	const gaveUp = `waits_total{reason="backlog",result="gave_up",route="payments"}`
	s := startPool(t, harness.Config{Store: harness.MemoryStore()})
	payments := s.fill(t)
	s.AwaitMetrics(t, map[string]float64{gaveUp: 0})
	frames := harness.NewFrameClient(t, s.Proxy)
	frames.Post(t, 1, "/pay", harness.NewKey(), "x", true)
	s.AwaitWaitingFor(t, "backlog", queueLength+1)
	frames.Close()
	s.AwaitMetrics(t, map[string]float64{gaveUp: 1})
	s.gate.Open()
	wantPaid(t, s.up, payments...)
}

// The pause waits for the running requests, but not for the queue.
func TestCapacityHoldsAfterPause(t *testing.T) {
	t.Parallel()
	s := startPool(t, harness.Config{Store: harness.MemoryStore()})
	payments := s.fill(t)
	paused := s.pause()
	harness.Eventually(t, "the pause to hold a new key", func() bool {
		payments = append(payments, pay(s.Proxy))
		return s.Waiting(t, "pause") > 0
	})
	s.gate.Open()
	paused.Wait(t).WantFresh(t, 200)
	s.AwaitWaitingFor(t, "pause", float64(len(payments)-capacity))
	s.up.WantExecutions(t, capacity)
	wantKeys(t, s.ControlledProxy, "", capacity)
	s.resume(t)
	wantPaid(t, s.up, payments...)
}

func TestCapacityHoldsDuringShutdown(t *testing.T) {
	t.Parallel()
	s := startPool(t, harness.Config{Store: harness.RedisStore(t), Server: "drain_delay: 0s, shutdown_grace: 15s"})
	payments := s.fill(t)
	running, queued := payments[:capacity], payments[capacity:]
	s.Terminate()
	wantOverloaded(t, queued...)
	s.gate.Open()
	wantPaid(t, s.up, running...)
	s.AwaitExit()

	s.Relaunch()
	for _, p := range queued {
		wantPaid(t, s.up, payment{p.Request, s.SendAsync(p.Request)})
	}
}

func TestSlowReplayAuthorizationHoldsNoTurn(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, auth := harness.NewUpstream(t, harness.Created), harness.NewUpstream(t, harness.Gated(g, harness.Text(204, "")))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "capacity: 1", Routes: `
  - {name: payments, path: /pay, replay_auth: {url: "` + auth.URL + `/check", timeout: 1m}}`})
	req := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, req).WantFresh(t, 201)
	retry := p.SendAsync(req)
	g.AwaitArrival(t)
	wantPaid(t, up, pay(p))
	g.Open()
	retry.Wait(t).WantReplayOf(t, first)
}
