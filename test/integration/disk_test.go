package integration

import (
	"path/filepath"
	"testing"

	"idemproxy/test/e2e/harness"
)

// An exchange is a request and its first response.
type exchange struct {
	harness.Request
	first *harness.Response
}

// While the disk is failing, new requests are rejected. After the disk is repaired, the proxy
// recovers without restarting or losing any records.
func TestFileStoreRecoversFromDiskFailure(t *testing.T) {
	t.Parallel()
	d := newFaultyDisk(t)
	up, p := harness.StartWithRawUpstream(t, harness.FileStoreAt(filepath.Join(d.dir, "idemproxy.db")), harness.RawCreated, harness.PaymentsRoute)
	var done []exchange
	check := func() {
		t.Helper()
		for _, before := range done {
			p.SendUntilFinal(t, before.Request).WantReplayOf(t, before.first)
			up.WantKeyExecutions(t, before.Key, 1)
		}
	}
	for range 3 {
		for range 10 {
			req := harness.Request{Key: harness.NewKey(), Body: "before"}
			done = append(done, exchange{req, p.Send(t, req).WantFresh(t, 201)})
		}
		g, run := harness.NewGate(t), harness.Request{Key: harness.NewKey(), Body: "runs"}
		up.SetHandler(harness.RawGated(g, harness.RawCreatedLarge()))
		running := p.SendAsync(run)
		g.AwaitArrival(t)
		up.SetHandler(harness.RawCreated)
		d.fail()
		g.Open()
		done = append(done, exchange{run, running.Wait(t).WantFresh(t, 201)})
		failed := harness.Request{Key: harness.NewKey(), Body: "meanwhile"}
		for range 3 {
			p.Send(t, failed).WantRejected(t, 503, "store_unavailable")
			up.WantKeyExecutions(t, failed.Key, 0)
		}
		p.AwaitStoreOutage()
		d.repair()
		p.AwaitStore()
		done = append(done, exchange{failed, p.SendUntilFinal(t, failed).WantFresh(t, 201)})
		check()
	}
	p.Kill()
	d.dropCache("idemproxy.db")
	p.Relaunch()
	check()
}
