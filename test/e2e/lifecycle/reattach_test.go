package lifecycle

import (
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests "in_flight: reattach", which is the default.

// unrenewedRoute has the default in_flight. Its lease is never due for renewal, so the store's
// metrics count only the mark of a disconnect as one.
const unrenewedRoute = `  - {name: payments, path: /pay, lease: 1h}`

const renewalSeries = `store_duration_seconds_count{op="renew"}`

// sendAndLeave sends req, disconnects once it has arrived at g, and waits until p has marked the
// claim.
func sendAndLeave(t *testing.T, p *harness.Proxy, req harness.Request, g *harness.Gate) {
	t.Helper()
	conn := p.Open(t, req)
	g.AwaitArrival(t)
	conn.Close()
	p.AwaitMetricAtLeast(t, renewalSeries, 1)
}

// wantFirstExecution checks that res replays the upstream's first response.
func wantFirstExecution(t *testing.T, res *harness.Response) {
	t.Helper()
	if res.Status != 201 || res.Get(harness.ReplayHeader) != "true" || string(res.Body) != `{"execution":1}` {
		t.Fatalf("want a replay of the first execution; the response:\n%s", res)
	}
}

func TestRetryReattachesAfterDisconnect(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, holder := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Created), unrenewedRoute)
		instances := []*harness.Proxy{holder}
		if s.Shared {
			instances = append(instances, harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: unrenewedRoute}))
		}
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		conn := holder.Open(t, req)
		g.AwaitArrival(t)
		for _, p := range instances {
			p.Send(t, req).WantRejected(t, 409, "in_progress")
			p.AwaitMetrics(t, map[string]float64{renewalSeries: 0, `waits_total{reason="duplicate",result="timed_out",route="payments"}`: 0})
		}

		conn.Close()
		holder.AwaitMetricAtLeast(t, renewalSeries, 1)
		var retries []harness.Pending
		for _, p := range instances {
			retries = append(retries, p.StartWaiters(t, 1, req)...)
		}
		g.Open()
		for i, retry := range retries {
			wantFirstExecution(t, retry.Wait(t))
			wantWaitResults(t, instances[i], map[string]float64{"replayed": 1})
		}
		up.WantExecutions(t, 1)
		holder.AwaitMetrics(t, map[string]float64{
			renewalSeries: 1,
			`store_duration_seconds_count{op="complete"}`: 1,
			`store_duration_seconds_count{op="release"}`:  0,
			`store_failures_total{op="renew"}`:            0,
		})
	})
}

// The connection stays open, and the retry uses it too.
func TestRetryReattachesAfterStreamReset(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), unrenewedRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	client := harness.NewFrameClient(t, p)
	client.Abandon(t, 1, req, g)
	p.AwaitMetricAtLeast(t, renewalSeries, 1)
	client.Post(t, 3, "/pay", req.Key, req.Body, true)
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, 1)
	g.Open()
	for {
		frame, err := client.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if data, ok := frame.(interface{ Data() []byte }); ok {
			if got := string(data.Data()); frame.Header().StreamID != 3 || got != `{"execution":1}` {
				t.Errorf("got %q on stream %d, want the first execution on stream 3", got, frame.Header().StreamID)
			}
			break
		}
	}
	up.WantExecutions(t, 1)
}

func TestOnlyTheSameRequestReattaches(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), unrenewedRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: []string{"Authorization: Bearer " + harness.Unique("a")}}
	sendAndLeave(t, p, req, g)
	for _, other := range []harness.Request{
		{Key: req.Key, Body: "y", Header: req.Header},
		{Key: req.Key, Body: req.Body, Header: []string{"Authorization: Bearer " + harness.Unique("b")}},
		{Key: req.Key, Body: req.Body},
	} {
		p.Send(t, other).WantRejected(t, 409, "in_progress")
	}
	retry := p.StartWaiters(t, 1, req)[0]
	g.Open()
	wantFirstExecution(t, retry.Wait(t))
	wantWaitResults(t, p, map[string]float64{"replayed": 1, "rejected": 0, "timed_out": 0})
	up.WantExecutions(t, 1)
}

// The rejecting instance must ignore the mark, which only an instance with the default policy
// writes.
func TestRejectDoesNotReattach(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	store := harness.RedisStore(t)
	up, holder := harness.StartWithUpstream(t, store, harness.Gated(g, harness.Created), unrenewedRoute)
	rejecting := harness.Start(t, harness.Config{Store: store, UpstreamURL: up.URL, Routes: strings.Replace(unrenewedRoute, "}", ", in_flight: reject}", 1)})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	sendAndLeave(t, holder, req, g)
	rejecting.Send(t, req).WantRejected(t, 409, "in_progress")
	g.Open()
	wantFirstExecution(t, rejecting.SendUntilFinal(t, req))
	wantWaitResults(t, rejecting, map[string]float64{"replayed": 0, "timed_out": 0})
	up.WantExecutions(t, 1)
}

func TestReattachedRetryTakesOverReleasedKey(t *testing.T) {
	harness.ForLocalAndSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, harness.Gated(g, harness.Text(429, "")), unrenewedRoute)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		sendAndLeave(t, p, req, g)
		retry := p.StartWaiters(t, 1, req)[0]
		up.SetHandler(harness.Created)
		g.Open()
		executed := retry.Wait(t).WantFresh(t, 201)
		p.Send(t, req).WantReplayOf(t, executed)
		wantWaitResults(t, p, map[string]float64{"took_over": 1})
		up.WantExecutions(t, 2) // the 429 and the retry
	})
}

// A gateway may keep its connection open after the client has left.
func TestLateDuplicateReattachesWithoutDisconnect(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	holder, other := harness.Start(t, cfg), harness.Start(t, cfg)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := holder.SendAsync(req)
	g.AwaitArrival(t)
	time.Sleep(5*time.Second + 100*time.Millisecond) // the claim's age is the condition
	other.Send(t, harness.Request{Key: req.Key, Body: "y"}).WantRejected(t, 409, "in_progress")
	other.Send(t, harness.Request{Key: req.Key, Body: "x", Header: []string{"Authorization: Bearer other"}}).WantRejected(t, 409, "in_progress")
	retry := other.StartWaiters(t, 1, req)[0]
	g.Open()
	retry.Wait(t).WantReplayOf(t, first.Wait(t).WantFresh(t, 201))
	up.WantExecutions(t, 1)
}

// Most client libraries take a 409 as final, so a retry that a limit keeps from waiting must get
// another status.
func TestRetryThatCannotWaitIsRetryable(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		defaults, limits string
		waiters, status  int
	}{
		"max_concurrent":    {limits: "max_concurrent: 1", status: 503},
		"full queue":        {limits: "max_concurrent: 2", waiters: 1, status: 503},
		"in_flight_wait":    {defaults: "in_flight_wait: 100ms", status: 503},
		"configured status": {defaults: "in_flight_wait: 100ms, in_flight_status: 429", status: 429},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: unrenewedRoute, Defaults: c.defaults, Limits: c.limits})
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			sendAndLeave(t, p, req, g)
			p.StartWaiters(t, c.waiters, req)
			res := p.Send(t, req)
			res.WantRejected(t, c.status, "in_progress")
			res.WantRetryHeaders(t, "in_progress")
			if c.status == 503 {
				// would never wait
				p.Send(t, harness.Request{Key: req.Key, Body: "y"}).WantRejected(t, 409, "in_progress")
			}
			g.Open()
			wantFirstExecution(t, p.SendUntilFinal(t, req))
			up.WantExecutions(t, 1)
		})
	}
}

func TestClientDeadlineIsNotForwardedToExecution(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	deadlines := []string{"Grpc-Timeout: 1S", "Connect-Timeout-Ms: 1000"}
	for target, want := range map[string]string{"/pay": "", "/unguarded": "1S1000"} {
		p.Send(t, harness.Request{Target: target, Key: harness.NewKey(), Header: deadlines}).WantFresh(t, 201)
		if h := up.Last(t).Header; h.Get("Grpc-Timeout")+h.Get("Connect-Timeout-Ms") != want {
			t.Errorf("%s: the service got the headers %v", target, h)
		}
	}
	up.WantExecutions(t, 2)
}
