package stores

import (
	"slices"
	"testing"

	"idemproxy/test/e2e/harness"
)

func newPayments(n int) (requests []harness.Request) {
	for range n {
		requests = append(requests, harness.Request{Key: harness.NewKey()})
	}
	return requests
}

func sendConcurrently(p *harness.Proxy, requests []harness.Request) (pending []harness.Pending) {
	for _, r := range requests {
		pending = append(pending, p.SendAsync(r))
	}
	return pending
}

func wantUnavailable(t *testing.T, pending []harness.Pending) {
	t.Helper()
	for _, d := range pending {
		d.Wait(t).WantRejected(t, 503, "store_unavailable")
	}
}

// awaitFailingFast repeats a burst of requests until most of them are rejected without a store
// call.
func awaitFailingFast(t *testing.T, p *harness.Proxy, requests []harness.Request) {
	t.Helper()
	calls := func() int {
		m := p.Metrics(t)
		return int(m[`idemproxy_store_duration_seconds_count{op="claim"}`] + m[`idemproxy_store_duration_seconds_count{op="get"}`])
	}
	p.AwaitStoreOutage()
	harness.Eventually(t, "rejections without a store call", func() bool {
		before := calls()
		wantUnavailable(t, sendConcurrently(p, requests))
		return calls()-before < len(requests)/2
	})
}

// Requests that each wait for store.timeout would use up a gateway's workers.
func TestLongSilentStoreFailsFast(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, OutageTimeout: harness.Impatient, Routes: harness.PaymentsRoute, Log: "level: warn"})
		requests := newPayments(100)
		srv.Pause()
		awaitFailingFast(t, p, requests)
		up.WantExecutions(t, 0)

		srv.Resume()
		for _, r := range requests {
			p.SendUntilFinal(t, r).WantFresh(t, 201)
		}
		up.WantExecutions(t, len(requests))
	})
}

func TestSilentMasterDoesNotAffectOtherMasters(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, "--cluster-require-full-coverage", "no")
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{
		Store: harness.RedisStoreAt(nodes[0].Addr(), harness.StoreTimeout), UpstreamURL: up.URL,
		OutageTimeout: harness.Impatient, Routes: harness.PaymentsRoute, Log: "level: warn",
	})
	// Execute keys to learn which master has them, and then free them again.
	var silent, healthy []harness.Request
	master := nodes[2].Client()
	for _, r := range newPayments(360) {
		p.Send(t, r).WantFresh(t, 201)
		hash := p.Send(t, harness.Request{Key: r.Key, Body: "x"}).WantRejected(t, 422, "key_reuse").KeyHash
		if len(master.Keys(t.Context(), "*"+hash+"*").Val()) > 0 {
			silent = append(silent, r)
		} else {
			healthy = append(healthy, r)
		}
	}
	if len(silent) == 0 || len(healthy) == 0 {
		t.Fatalf("found %d keys on the master and %d elsewhere, want both kinds", len(silent), len(healthy))
	}
	executed := p.PurgeKeys(t, "route=payments")

	nodes[2].Pause()
	awaitFailingFast(t, p.Proxy, silent)
	burst := sendConcurrently(p.Proxy, silent)
	harness.Eventually(t, "a rejection, which shows that the limit on calls is reached", func() bool {
		return slices.ContainsFunc(burst, func(d harness.Pending) bool { return len(d) > 0 })
	})
	for i, d := range sendConcurrently(p.Proxy, healthy) {
		first := d.Wait(t).WantFresh(t, 201)
		p.Send(t, healthy[i]).WantReplayOf(t, first)
	}
	wantUnavailable(t, burst)
	up.WantExecutions(t, executed+len(healthy))
	nodes[2].Resume()
}
