package harness

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Patient is the OutageTimeout for tests in which requests wait for as long as a busy machine
// needs.
const Patient = "1m"

// TrafficClients is the number of concurrent clients in [PayDuring].
const TrafficClients = 16

// PayDuring makes payments through addr before, during, and after disrupt. Its clients never retry.
// It returns how many payments have failed, and fails the test if up has executed one twice.
func PayDuring(t *testing.T, addr string, up *Upstream, disrupt func()) (failed int) {
	t.Helper()
	var clients sync.WaitGroup
	var stopped atomic.Bool
	var paid, failures atomic.Int64
	stop := func() {
		stopped.Store(true)
		clients.Wait()
	}
	defer stop()
	for range TrafficClients {
		clients.Go(func() {
			for ; !stopped.Load(); time.Sleep(200 * time.Millisecond) {
				key := NewKey()
				if res, err := RoundTrip(addr, Request{Key: key, Body: Unique("order")}); err == nil && res.Status == 201 {
					paid.Add(1)
				} else if failures.Add(1) == 1 {
					t.Logf("the first failed payment got error %v and response\n%v", err, res)
				}
			}
		})
	}
	awaitPayments := func() {
		t.Helper()
		want := paid.Load() + 3*TrafficClients
		Eventually(t, "payments to succeed", func() bool { return paid.Load() >= want })
	}
	awaitPayments()
	disrupt()
	awaitPayments()
	stop()

	executed := map[string]bool{}
	requests := up.Requests()
	for _, r := range requests {
		executed[r.Header.Get("Idempotency-Key")] = true
	}
	duplicated := len(requests) - len(executed)
	t.Logf("of %d payments, %d failed and %d were duplicated", paid.Load()+failures.Load(), failures.Load(), duplicated)
	if duplicated > 0 {
		t.Error("want no payment to be executed twice")
	}
	return int(failures.Load())
}

// RideOut starts a proxy on s, and checks that no payment fails or is duplicated while disrupt
// runs.
func RideOut(t *testing.T, s Store, disrupt func(*Proxy)) {
	t.Helper()
	up := NewUpstream(t, Created)
	p := Start(t, Config{Store: s, UpstreamURL: up.URL, OutageTimeout: Patient, Routes: PaymentsRoute, Log: "level: info"})
	if PayDuring(t, p.Addr, up, func() { disrupt(p) }) > 0 {
		t.Error("want no payment to fail")
	}
}

// AwaitStoreWaits waits until at least n requests have begun to wait for the store.
func (p *Proxy) AwaitStoreWaits(t *testing.T, n float64) {
	t.Helper()
	Eventually(t, "waits for the store", func() bool { return p.Waits(t, "store")+p.Waiting(t, "store") >= n })
}
