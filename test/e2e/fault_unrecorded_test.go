package e2e

import (
	"testing"
	"time"
)

// Responses that the store has not taken yet.

// The store is away for longer than the lease. All responses are recorded when it is back, and
// until then a retry is told that its request is in progress: never that nobody knows.
func TestFaultResponsesOutliveTheirLease(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		g := newGate(t)
		up := newWireUpstream(t, gated(g, created201))
		conf := setup{store: s, upstream: up.url, routes: bothOutcomes(brief)}
		p, other := start(t, conf), start(t, conf)
		reqs, running := make([]request, 20), make([]pending, 20)
		for i := range reqs {
			reqs[i] = request{target: []string{"/hold", "/release"}[i%2], key: newKey(), body: "x"}
			running[i] = p.begin(reqs[i])
			g.arrived(t)
		}
		srv.kill()
		killed := time.Now()
		g.open()
		var firsts []*response
		for _, d := range running {
			firsts = append(firsts, d.wait(t).fresh(t, 201))
		}
		p.counted(t, map[string]float64{`unrecorded{route="hold"}`: 10, `unrecorded{route="release"}`: 10})
		p.grew(t, "buffered_bytes", 20*16<<10) // limits.max_buffered_bytes bounds them
		p.logged(t, "the store confirms no responses")
		eventually(t, "over", func() bool { return time.Since(killed) > 2*brief })
		srv.start()
		for i, req := range reqs {
			p.settled(t, req).replays(t, firsts[i])
		}
		for i, req := range reqs {
			other.send(t, req).replays(t, firsts[i])
			up.ran(t, req.key, 1)
		}
		p.counted(t, map[string]float64{`unrecorded{route="hold"}`: 0, `unrecorded{route="release"}`: 0, "buffered_bytes": 0})
	})
}

// A replica that must stop before the store is back says which responses are lost.
func TestFaultStopNamesWhatWasNeverRecorded(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		up := newWireUpstream(t, created201)
		p := start(t, setup{store: s, upstream: up.url, server: "shutdown_grace: 300ms", routes: payments})
		req := request{key: newKey(), body: "x"}
		d, g := running(t, p, up, req)
		srv.kill()
		g.open()
		d.wait(t).fresh(t, 201)
		p.stop()
		p.logged(t, "the store never confirmed the end of this request", `"route":"payments"`, `"key_hash":"`)
	})
}
