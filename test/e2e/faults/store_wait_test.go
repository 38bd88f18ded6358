package faults

import (
	"cmp"
	"net/http"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests the limits of the wait for a store that has failed.

// startPatient starts a proxy whose requests wait for the store for longer than a test lasts,
// unless c says otherwise.
func startPatient(t *testing.T, c harness.Config) (*harness.Upstream, *harness.Proxy, *testenv.Shim) {
	t.Helper()
	up, s := harness.NewUpstream(t, harness.Created), harness.RedisStore(t)
	shim := testenv.StartShim(t, s.Addr)
	c.Store, c.UpstreamURL = s.Via(shim.Addr(), harness.StoreTimeout), up.URL
	c.OutageTimeout, c.Routes = cmp.Or(c.OutageTimeout, "5m"), cmp.Or(c.Routes, harness.PaymentsRoute)
	return up, harness.Start(t, c), shim
}

func cutOff(shim *testenv.Shim) {
	shim.Refuse()
	shim.Cut()
}

func restore(t *testing.T, shim *testenv.Shim) {
	t.Helper()
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
}

func TestRetryWaitsForStore(t *testing.T) {
	t.Parallel()
	up, p, shim := startPatient(t, harness.Config{})
	req := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, req).WantFresh(t, 201)
	cutOff(shim)
	retry := p.SendAsync(req)
	p.AwaitStoreWaits(t, 1)
	restore(t, shim)
	retry.Wait(t).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
	p.AwaitMetrics(t, map[string]float64{`waits_total{reason="store",result="resumed",route="payments"}`: 1, `waiting{reason="store",route="payments"}`: 0})
}

// The store has applied the claim, so the next try finds the key in progress.
func TestRequestOutwaitsItsOwnClaim(t *testing.T) {
	t.Parallel()
	up, p, shim := startPatient(t, harness.Config{Defaults: "in_flight: reject"})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	harness.LoseSwapReply(shim, true)
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	p.AwaitStoreWaits(t, 1)
	up.WantExecutions(t, 2)
}

func TestRequestsThatDoNotWaitForStore(t *testing.T) {
	t.Parallel()
	up, p, shim := startPatient(t, harness.Config{Limits: "max_concurrent: 8", Routes: harness.PaymentsRoute + `
  - {name: pass, path: /pass, on_store_failure: pass-through}
  - {name: click, path: /click, missing_header: derive, key_from: [{fingerprint: 2s}], identity_header: X-Account}`})
	cutOff(shim)
	p.Send(t, harness.Request{Target: "/pass", Key: harness.NewKey()}).WantFresh(t, 201)
	// This one could outwait the record of its first click.
	p.Send(t, harness.Request{Target: "/click", Header: harness.AccountHeader()}).WantRejected(t, 503, "store_unavailable")

	abandoned := p.Open(t, harness.Request{Key: harness.NewKey()})
	p.AwaitWaitingFor(t, "store", 1)
	drained := p.SendAsync(harness.Request{Key: harness.NewKey()})
	p.AwaitWaitingFor(t, "store", 2)
	// exceeds a quarter of max_concurrent
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")

	abandoned.Close()
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 1})
	p.Terminate()
	drained.Wait(t).WantRejected(t, 503, "store_unavailable")
	p.AwaitExit()
	up.WantExecutions(t, 1)
}

// If the store is the service's database, health_path fails too. That must not make the keys wait
// either.
func TestLongStoreOutageFailsFast(t *testing.T) {
	t.Parallel()
	up, p, shim := startPatient(t, harness.Config{OutageTimeout: "2s", Upstream: "health_path: /health", Routes: "  - {name: payments, path: /}"})
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.AwaitHealthPath(t)
	up.SetProbeHandler(harness.Text(500, ""))
	cutOff(shim)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
	p.AwaitLog(t, "upstream is down")
	harness.Eventually(t, "a rejection without a wait", func() bool {
		target := "/pay/" + harness.Unique("order")
		p.Send(t, harness.Request{Target: target, Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
		p.AwaitLog(t, target)
		return !regexp.MustCompile(target + `.*"waited"`).MatchString(p.Log.String())
	})
	up.WantExecutions(t, 1)
}

// The service shares the store's database, and reconnects to it later than the proxy.
func TestKeysThatWaitedForStoreWaitForService(t *testing.T) {
	t.Parallel()
	up, p, shim := startPatient(t, harness.Config{OutageTimeout: "5m", Upstream: "health_path: /health"})
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.AwaitHealthPath(t)
	var connected atomic.Bool
	service := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if !connected.Load() {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		harness.Created(w, r)
	}
	up.SetHandler(service)
	up.SetProbeHandler(service)
	cutOff(shim)
	const keys = 10
	var waiting []harness.Pending
	for range keys {
		waiting = append(waiting, p.SendAsync(harness.Request{Key: harness.NewKey()}))
	}
	p.AwaitLog(t, "upstream is down")
	p.AwaitWaitingFor(t, "store", keys) // a first call that is still running could get its claim
	restore(t, shim)
	p.AwaitMetrics(t, map[string]float64{`waiting{reason="upstream",route="payments"}`: keys})
	connected.Store(true)
	for _, d := range waiting {
		d.Wait(t).WantFresh(t, 201)
	}
	up.WantExecutions(t, 1+keys)
}

// The first click's record expires while the second click's instance can't reach the store. Not
// even pass-through may forward a request that has seen its key in progress.
func TestWaiterDoesNotOutwaitItsRecord(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	shim, p, direct := harness.StartWithShim(t, harness.RedisStore(t), harness.Config{
		UpstreamURL: up.URL, Routes: harness.WaitingRoute,
		Defaults: "missing_header: derive, key_from: [{fingerprint: 4s}], identity_header: X-Account, on_store_failure: pass-through",
	})
	click := harness.Request{Body: "x", Header: harness.AccountHeader()}
	first := direct.SendAsync(click)
	g.AwaitArrival(t)
	waiters := p.StartWaiters(t, 3, click)
	cutOff(shim)
	g.Open()
	first.Wait(t).WantFresh(t, 201)
	direct.AwaitExpiry(t, harness.Request{Body: "later", Header: harness.AccountHeader()})
	restore(t, shim)
	for _, d := range waiters {
		d.Wait(t).WantRejected(t, 503, "store_unavailable")
	}
	up.WantBodyExecutions(t, "x", 1)
}

// Waiters that have watched their key throughout may claim it, however long they have waited.
func TestWaitersClaimReleasedKeyAfterTheirWindow(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Text(429, "")))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WaitingRoute, Defaults: "missing_header: derive, key_from: [{fingerprint: 4s}], identity_header: X-Account",
	})
	click := harness.Request{Body: "x", Header: harness.AccountHeader()}
	p.SendAsync(click)
	g.AwaitArrival(t)
	waiters := p.StartWaiters(t, 3, click)
	time.Sleep(5 * time.Second) // longer than the window
	g.Open()
	for _, d := range waiters {
		d.Wait(t).WantFresh(t, 429)
	}
	up.WantExecutions(t, 4)
}

// Only 256 requests may call or await the store. Those that are running in the service don't count.
func TestRequestsWaitForStoreBesideSlowRequests(t *testing.T) {
	t.Parallel()
	const slow, keys = 300, 10
	up, p, shim := startPatient(t, harness.Config{Log: "level: warn"})
	g := harness.NewGate(t)
	up.SetHandler(harness.Gated(g, harness.Created))
	var pending []harness.Pending
	for range slow {
		pending = append(pending, p.SendAsync(harness.Request{Key: harness.NewKey()}))
	}
	for range slow {
		g.AwaitArrival(t)
	}
	cutOff(shim)
	for range keys {
		pending = append(pending, p.SendAsync(harness.Request{Key: harness.NewKey()}))
	}
	p.AwaitWaitingFor(t, "store", keys)
	restore(t, shim)
	for range keys {
		g.AwaitArrival(t)
	}
	g.Open()
	for _, d := range pending {
		d.Wait(t).WantFresh(t, 201)
	}
	up.WantExecutions(t, slow+keys)
}

// A client times out after five seconds, and its disconnect doesn't reach the proxy. Its retry must
// wait for the response, although the first request has only just claimed the key.
func TestRequestAgeIncludesWaitForStore(t *testing.T) {
	t.Parallel()
	up, p, shim := startPatient(t, harness.Config{})
	g := harness.NewGate(t)
	up.SetHandler(harness.Gated(g, harness.Created))
	cutOff(shim)
	req := harness.Request{Key: harness.NewKey()}
	first := p.SendAsync(req)
	p.AwaitWaitingFor(t, "store", 1)
	time.Sleep(5 * time.Second) // the age from which a duplicate is a retry
	restore(t, shim)
	g.AwaitArrival(t)
	retry := p.SendAsync(req)
	harness.Eventually(t, "the retry to wait or fail", func() bool { return len(retry) > 0 || p.Waiting(t, "duplicate") > 0 })
	// even a simultaneous duplicate waits briefly, in case the first client has just left
	time.Sleep(time.Second)
	g.Open()
	retry.Wait(t).WantReplayOf(t, first.Wait(t).WantFresh(t, 201))
	up.WantExecutions(t, 1)
}
