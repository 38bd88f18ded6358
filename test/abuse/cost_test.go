package abuse

import (
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// repeatCostly sends req from 8 clients for 3 seconds. Each request must get a response.
func repeatCostly(t *testing.T, p *harness.Proxy, req harness.Request) {
	var attackers sync.WaitGroup
	end := time.Now().Add(3 * time.Second)
	for range 8 {
		attackers.Go(func() {
			for time.Now().Before(end) {
				if res, err := harness.RoundTrip(p.Addr, req); err != nil || res.Status == 431 {
					t.Errorf("the attack got %v, %v; want it to be routed", res, err)
					return
				}
			}
		})
	}
	attackers.Wait()
}

func TestCostlyRouting(t *testing.T) {
	req := harness.Request{Target: "/pay//%2F;/./" + strings.Repeat("A/", 25_000)}
	for range 480 {
		req.Header = append(req.Header, "X-Http-Method: POST")
	}
	scenario{
		Description: "8 clients repeat a request with an ambiguous 50 kB path and 480 method overrides",
	}.run(t, func(p *harness.Proxy) { repeatCostly(t, p, req) })
}

func TestStalledClientsDuringPause(t *testing.T) {
	scenario{
		Description: "30 POST requests withhold their last byte during a pause",
	}.run(t, func(p *harness.Proxy) {
		for range 10 {
			for _, req := range []harness.Request{
				{Target: "/pay", Key: harness.NewKey(), Body: "xx"},
				{Target: "/free", Body: "xx"},
				{Target: "/pay", Key: harness.NewKey(), Body: strings.Repeat("x", 100_000)},
			} {
				p.Dial(t).Send(t, strings.TrimSuffix(string(req.Bytes()), "x"))
			}
		}
		p.AwaitMetricAtLeast(t, `in_flight{route="payments"}`, 20)
		if exit, _, stderr := harness.Run(t, "pause", "--listen", p.Addr, "--for", "20s", "true"); exit != 0 {
			t.Errorf("pause: got exit code %d, want 0: %s", exit, stderr)
		}
	})
}
