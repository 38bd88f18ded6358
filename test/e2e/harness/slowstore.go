package harness

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// SlowStore is a scenario in which two instances get new keys while their store answers later than
// store.timeout.
type SlowStore struct {
	Store    Store                 // its timeout must be one second, which is the default
	SetDelay func(d time.Duration) // slows the store down by d

	Keys     int
	Arrival  time.Duration // the keys arrive evenly during this time
	Duration time.Duration // how long the store is slow
	Lease    time.Duration
	Kill     bool // kill one instance just before the store recovers
}

// Run plays the scenario, and checks that every operation was executed exactly once.
func (s SlowStore) Run(t *testing.T) {
	t.Helper()
	up := NewUpstream(t, Created)
	cfg := Config{Store: s.Store, UpstreamURL: up.URL, Routes: PaymentsRoute, Defaults: fmt.Sprint("lease: ", s.Lease), Log: "level: info"}
	instances := []*Proxy{Start(t, cfg), Start(t, cfg)}
	var clients sync.WaitGroup
	for i := range 40 { // open connections to the store, as earlier traffic would have
		clients.Go(func() { retryUntilTold(t, instances, i, Request{Key: NewKey()}) })
	}
	clients.Wait()

	s.SetDelay(1200 * time.Millisecond)
	for i := range s.Keys {
		clients.Go(func() {
			time.Sleep(s.Arrival * time.Duration(i) / time.Duration(s.Keys))
			retryUntilTold(t, instances, i, Request{Key: NewKey(), Body: fmt.Sprint(i)})
		})
	}
	time.Sleep(s.Duration)
	for _, p := range instances {
		p.AwaitMetricAtLeast(t, `requests_total{outcome="rejected",route="payments"}`, 1)
	}
	if s.Kill {
		instances[0].Kill()
	}
	s.SetDelay(0)
	clients.Wait()

	executions := map[string]int{}
	for _, r := range up.Requests() {
		executions[string(r.Body)]++
	}
	var lost, duplicated int
	for i := range s.Keys {
		if n := executions[fmt.Sprint(i)]; n == 0 {
			lost++
		} else if n > 1 {
			duplicated++
		}
	}
	t.Logf("of %d operations, %d never ran and %d were duplicated", s.Keys, lost, duplicated)
	if lost > 0 || duplicated > 0 {
		t.Error("want every operation to run exactly once")
	}
}

// retryUntilTold sends r to each instance in turn, once per second, until it gets a success or
// "X-Should-Retry: false".
func retryUntilTold(t *testing.T, instances []*Proxy, first int, r Request) {
	deadline := time.Now().Add(2 * Timeout)
	for i := first; t.Context().Err() == nil && time.Now().Before(deadline); i++ {
		res, err := RoundTrip(instances[i%len(instances)].Addr, r)
		if err == nil && (res.Status == 201 || res.Get("X-Should-Retry") == "false") {
			return
		}
		time.Sleep(time.Second)
	}
}
