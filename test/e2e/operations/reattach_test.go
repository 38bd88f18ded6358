package operations

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestRetryReattachesDuringPause(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	// With this lease, the only renewal is the mark of the disconnect.
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, lease: 1h}`})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	conn := p.Open(t, req)
	g.AwaitArrival(t)
	beginPause(t, p)
	p.Send(t, req).WantRejected(t, 409, "in_progress")

	conn.Close()
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
	retry := p.StartWaiters(t, 1, req)[0]
	g.Open()
	if res := retry.Wait(t); res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
		t.Errorf("got\n%s\nwant a replay before the pause ends", res)
	}
	up.WantExecutions(t, 1)
}
