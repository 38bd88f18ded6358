package simulation

import (
	"fmt"
	"testing"
	"time"
)

// fourfoldSpike returns a scenario in which about 250 payments arrive at four times the service's
// capacity, from 3 s to 5.4 s.
func fourfoldSpike(others ...fault) scenario {
	return scenario{Workers: 8, Work: 300 * ms, Until: 6 * sec, Faults: append(others, spike.at(3*sec, 5400*ms).with(10*ms))}
}

func TestSpikeLosesLittle(t *testing.T) {
	for _, noHealthPath := range []bool{false, true} {
		s := fourfoldSpike()
		s.NoHealthPath = noHealthPath
		run(t, s).wantUnpaid(8)
	}
	s := fourfoldSpike()
	s.Instances = 3
	s.Workers = 32
	s.Work *= 4
	run(t, s).wantUnpaid(40)
}

// Only the payments that the service has rejected, or that are running at the crash, are blocked.
func TestWaitingKeysOutlastStopDuringSpike(t *testing.T) {
	for _, k := range []kind{killed, terminated, paused} {
		t.Run(string(k), func(t *testing.T) {
			r := run(t, fourfoldSpike(k.at(5500*ms, 6500*ms)))
			r.wantFew("are blocked although they were never sent", 0, (*operation).isBlockedUnsent)
			r.wantLost(8)
			if k == paused {
				r.wantUnpaid(8)
			}
		})
	}
}

func TestLearnedLimitRejectsAfterThirtySeconds(t *testing.T) {
	r := run(t, scenario{Workers: 2, Work: sec, Interval: sec, Faults: []fault{spike.at(3*sec, 8*sec).with(50 * ms)}})
	r.wantLost(8)
	r.wantWait(capacityWait + probeGrace + backlogLimit(probeGrace))
	if !r.operations.has(func(op *operation) bool { return op.requests.all()[0].result == "overloaded" }) {
		t.Error("no payment was rejected")
	}
}

// A failure may start a probe, for which new keys wait briefly. The rules check that they wait for
// nothing else.
func TestNeighborDelaysNoCustomer(t *testing.T) {
	for name, f := range map[string]fault{
		"slow 503s":        neighborGets503.at(3*sec, 8*sec).with(400 * ms),
		"hung requests":    neighborGets200.at(3*sec, 8*sec).with(3 * time.Minute),
		"healthy burst":    neighborGets200.at(3*sec, 8*sec).with(7 * sec),
		"limited client":   limitedClient.at(3*sec, 8*sec).with(50 * ms),
		"limited address":  limitedAddress.at(3*sec, 8*sec).with(50 * ms),
		"limited endpoint": limitedEndpoint.at(3*sec, 8*sec).with(50 * ms),
	} {
		t.Run(name, func(t *testing.T) {
			r := run(t, scenario{Faults: []fault{f}})
			r.wantUnpaid(0)
			r.wantWait(3 * slack)
		})
	}
}

// Errors that the proxy can't trace to one source look like a spike, but delay customers only for a
// while. docs/development/waits.md describes this cost.
func TestLookalikeOfSpikeRejectsNoCustomer(t *testing.T) {
	errors := neighborGets503.at(3*sec, 15*sec).with(50 * ms)
	hung := neighborGets200.at(2900*ms, 3*sec).with(time.Minute)
	for name, c := range map[string]struct {
		faults []fault
		wait   time.Duration
	}{
		"two limited clients": {[]fault{limitedClient.at(3*sec, 15*sec).with(50 * ms), errors}, 3 * sec},
		"hung requests too":   {[]fault{hung, errors}, 12 * sec},
	} {
		t.Run(name, func(t *testing.T) {
			r := run(t, scenario{Workers: 200, MaxConcurrent: 2048, Faults: c.faults})
			r.wantUnpaid(0)
			r.wantWait(c.wait)
		})
	}
}

func TestRandomErrorsDelayLittle(t *testing.T) {
	for _, percent := range []int{1, 3, 10, 30} {
		t.Run(fmt.Sprint(percent), func(t *testing.T) {
			for seed := range uint64(3) {
				r := run(t, scenario{Seed: seed, RandomErrors: percent, Interval: 30 * ms, Until: 15 * sec})
				r.wantWait(3 * sec)
				r.wantAllSent()
			}
		})
	}
}

// The page answers every payment with 503, but the probe passes.
func TestEndOfMaintenancePageDelaysLittle(t *testing.T) {
	for _, latency := range []time.Duration{ms, 30 * ms, 150 * ms} {
		r := run(t, scenario{Interval: 30 * ms, Work: 50 * ms, Faults: []fault{maintenancePage.at(3*sec, 13*sec).with(latency)}})
		r.wantWait(3 * sec)
		r.wantAllSent()
		r.since(13 * sec).wantUnpaid(0)
	}
}

func (r result) wantAllSent() {
	r.t.Helper()
	r.wantFew("never reached the service", 0, func(op *operation) bool { return op.deliveries.all() == nil })
}
