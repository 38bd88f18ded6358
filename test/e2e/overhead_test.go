package e2e

import (
	"strings"
	"testing"
	"time"
)

func TestOverheadExcludesSlowClients(t *testing.T) {
	t.Parallel()
	const delay = 2 * time.Second
	up, p := startBoth(t, memory(), text(201, strings.Repeat("x", 12<<20)), `  - {name: pay, path: /pay, max_response_body: 16MiB}`)
	req := request{key: newKey(), body: "x"}
	for _, outcome := range []string{"executed", "replayed"} {
		c := p.dial(t)
		c.send(t, strings.TrimSuffix(string(req.bytes()), req.body))
		time.Sleep(delay) // slow upload
		uploaded := time.Now()
		c.send(t, req.body)
		res, err := c.wire.head(req)
		if err != nil {
			t.Fatal(err)
		}
		latency := time.Since(uploaded)
		time.Sleep(delay) // slow download
		if err := c.wire.rest(res); err != nil {
			t.Fatal(err)
		}
		labels := `{outcome="` + outcome + `",route="pay"}`
		p.grew(t, "overhead_seconds_count"+labels, 1)
		if got := p.metric(t, "idemproxy_overhead_seconds_sum"+labels); got <= 0 || got > (latency+delay/2).Seconds() {
			t.Errorf("%s: overhead is %.3fs, but the client waited only %v", outcome, got, latency)
		}
	}
	up.saw(t, 1)
}
