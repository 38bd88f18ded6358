package outage

import (
	"flag"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

var idle = flag.Bool("idle", false, "also run the tests whose counts hold only on an idle machine")

// The service of a spike runs this many payments at a time, and has no queue.
const (
	spikeWorkers = 8
	spikeWork    = 300 * time.Millisecond
)

// Without a learned limit, these spikes lose more than half of their operations. The test doesn't
// run in parallel with others, whose load would turn a spike into a few batches.
func TestSpikeWithDefaults(t *testing.T) {
	for _, c := range []struct {
		name       string
		start      func(*testing.T, harness.Handler) (url string)
		instances  int
		spikes     int
		maxPercent float64
	}{
		{"worker pool", startWorkerPool, 1, 3, 5},
		// In about one spike of four, an instance gives up its limit because the others have taken
		// its share, and loses far more operations. A stable median therefore needs many spikes.
		{"three instances", startWorkerPool, 3, 21, 15},
		{"limit_conn", startBehindLimitConn, 1, 3, 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.instances > 1 && !*idle {
				t.Skip("needs -idle; package backlog tests this spike in virtual time")
			}
			var lost []float64
			for range c.spikes {
				lost = append(lost, percentLostInSpike(t, c.start, c.instances))
			}
			slices.Sort(lost)
			if lost[len(lost)/2] > c.maxPercent {
				t.Errorf("lost %.1f percent, want a median of at most %v", lost, c.maxPercent)
			}
		})
	}
}

// startWorkerPool starts a service that rejects payments while it is full, but answers probes.
func startWorkerPool(t *testing.T, pay harness.Handler) (url string) {
	t.Helper()
	workers := make(chan struct{}, spikeWorkers)
	return harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		select {
		case workers <- struct{}{}:
			pay(w, r)
			<-workers
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}).URL
}

// startBehindLimitConn starts a service behind an nginx that limits payments, but not probes.
func startBehindLimitConn(t *testing.T, pay harness.Handler) (url string) {
	t.Helper()
	addr := testenv.FreeAddr()
	up := harness.NewUpstream(t, pay)
	const zone = "map $uri $limited { /pay 1; } limit_conn_zone $limited zone=conns:1m;"
	startNginxWith(t, addr, zone, fmt.Sprintf("limit_conn conns %d; proxy_pass %s", spikeWorkers, up.URL))
	return "http://" + addr
}

// percentLostInSpike sends light traffic, then four times the service's capacity for 2.4 seconds,
// and then light traffic again. It returns the share of operations that never ran.
func percentLostInSpike(t *testing.T, start func(*testing.T, harness.Handler) string, instances int) float64 {
	t.Helper()
	var executions atomic.Int64
	url := start(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		executions.Add(1)
		time.Sleep(spikeWork)
		harness.Created(w, r)
	})
	config := harness.Config{Store: harness.RedisStore(t), UpstreamURL: url, Upstream: "preserve_host: true", Routes: harness.PaymentsRoute}
	clients := make([]*Client, instances)
	for i := range clients {
		_, clients[i] = startProxy(t, config, "/pay")
		clients[i].Hosts = []string{"www.shop.example"}
	}

	operations := 0
	send := func(n int, interval time.Duration) {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for range n {
			<-ticker.C
			clients[operations%instances].Start(t, 1)
			operations++
		}
	}
	send(20, 100*time.Millisecond)
	send(256, spikeWork/spikeWorkers/4)
	send(40, 100*time.Millisecond)

	succeeded := 0
	for _, c := range clients {
		c.running.Wait()
		for _, op := range c.operations {
			if op.succeeded {
				succeeded++
			}
		}
	}
	if n := int(executions.Load()); n != succeeded {
		t.Errorf("got %d executions for %d successes", n, succeeded)
	}
	t.Logf("%d of %d operations were lost", operations-succeeded, operations)
	return 100 * float64(operations-succeeded) / float64(operations)
}
