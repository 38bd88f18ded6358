package e2e

import "testing"

// A redirect reaches its client before it is recorded if it is streamed or the store fails. The next
// hop must then get the state of the unrecorded hop, because key_reuse would tell it to use a new key.
func TestHopAfterUnrecordedHop(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up, p := startBoth(t, memory(), addingSlash(held(g, text(503, "unavailable"))), wholeSite)
	req := request{key: newKey()}
	p.twice(t, req, 307)
	middle := p.begin(req.to("/pay/"))
	g.arrived(t)
	p.send(t, req.to("/v2/pay")).refused(t, 409, "in_progress")
	g.open()
	middle.wait(t)
	p.send(t, req.to("/v2/pay")).refused(t, 409, "outcome_unknown")
	up.saw(t, 2)
}
