package abuse

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// repeatCostly sends req from several clients for 3 seconds. Each request must get a response.
func repeatCostly(t *testing.T, p *harness.Proxy, clients int, req harness.Request) {
	var attackers sync.WaitGroup
	end := time.Now().Add(3 * time.Second)
	for range clients {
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
	}.run(t, func(p *harness.Proxy) { repeatCostly(t, p, 8, req) })
}

// TestGzipBombs sends bodies that are large enough to be expanded up to the webhook preset's 10
// MiB.
func TestGzipBombs(t *testing.T) {
	for _, c := range []struct{ name, what, filler string }{
		{"oversized", "60 MB", `"` + strings.Repeat("a", 60e6) + `"`},
		{"array", "a JSON array of 10 MB", "[" + strings.Repeat("0,", 5e6) + "0]"},
	} {
		var body bytes.Buffer
		z := gzip.NewWriter(&body)
		_, _ = fmt.Fprintf(z, `{"noise":"%x","filler":%s,"id":1}`, harness.RandomBody(1, 100_000), c.filler)
		_ = z.Close()
		req := harness.Request{Target: "/hook", Header: []string{"Content-Type: application/json", "Content-Encoding: gzip"}, Body: body.String()}
		t.Run(c.name, func(t *testing.T) {
			scenario{
				Description: "32 clients repeat a gzip webhook that expands to " + c.what,
				Config:      harness.Config{Routes: "  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}]}"},
			}.run(t, func(p *harness.Proxy) { repeatCostly(t, p, 32, req) })
		})
	}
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
		if exit, _, stderr := harness.Run(t, "pause", "--instance", p.Addr, "--for", "20s", "true"); exit != 0 {
			t.Errorf("pause: got exit code %d, want 0: %s", exit, stderr)
		}
	})
}
