package e2e

import "testing"

// A master takes a record, and dies before its replica has it. With wait_replicas the new master gets it too.
func TestFaultARecordSurvivesAFailover(t *testing.T) {
	t.Parallel()
	master := startProcess(t)
	replica := replicaOf(t, master)
	address := newShim(t, master.addr())
	up, p := startWire(t, redisVia(address.addr, storeTimeout, "wait_replicas: 1"), created201, `  - {name: payments, path: /pay, lease: 2s}`)
	req := request{key: newKey(), body: "x"}
	d, g := running(t, p, up, req)
	replica.do("replicaof", "no", "one") // it has the claim, and will not have the record
	g.open()
	first := d.wait(t).fresh(t, 201)
	master.kill()
	address.redirect(replica.addr())
	p.settled(t, req).replays(t, first)
	up.ran(t, req.key, 1)
}
