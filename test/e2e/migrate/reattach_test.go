package migrate

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

// A retry reattaches on an instance of either step, whichever step holds the claim.
func TestRetryReattachesAcrossSteps(t *testing.T) {
	t.Parallel()
	// With this lease, the only renewal is the mark of the disconnect.
	m := newMigration(t, harness.RedisStore(t), harness.PostgresStore(t),
		`  - {name: payments, path: /pay, lease: 1h}`, `  - {name: payments, path: /pay, lease: 1h, identity_header: X-Account}`)
	first, second := m.startSteps(t)
	steps := []*harness.ControlledProxy{first, second}
	for _, holder := range steps {
		g := harness.NewGate(t)
		m.SetHandler(harness.Gated(g, harness.Created))
		req := payment("/pay")
		conn := holder.Open(t, req)
		g.AwaitArrival(t)
		for _, p := range steps {
			p.Send(t, req).WantRejected(t, 409, "in_progress")
		}

		conn.Close()
		holder.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
		retries := append(first.StartWaiters(t, 1, req), second.StartWaiters(t, 1, req)...)
		g.Open()
		res := retries[0].Wait(t)
		if res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
			t.Fatalf("got\n%s\nwant a replay", res)
		}
		retries[1].Wait(t).WantReplayOf(t, res)
		m.WantBodyExecutions(t, req.Body, 1)
	}
}
