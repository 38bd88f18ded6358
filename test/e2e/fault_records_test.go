package e2e

import (
	"testing"
	"time"
)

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

// Records that wait for a silent replica of Redis leave connections for replays.
func TestFaultWaitingRecordsLeaveConnections(t *testing.T) {
	t.Parallel()
	master := startProcess(t)
	replica := replicaOf(t, master)
	g := newGate(t)
	up, p := startWire(t, redisVia(master.addr(), time.Hour, "wait_replicas: 1", "pool_size: 2"), gated(g, created201), payments)
	requests, firsts := make([]request, 4), make([]pending, 4)
	for i := range requests {
		requests[i] = request{key: newKey(), body: "x"}
		firsts[i] = p.begin(requests[i])
		g.arrived(t)
	}
	replica.pause()
	g.open()
	var replays []*response
	for _, req := range requests {
		replays = append(replays, p.settled(t, req))
	}
	replica.resume()
	for i, req := range requests {
		replays[i].replays(t, firsts[i].wait(t).fresh(t, 201))
		up.ran(t, req.key, 1)
	}
}
