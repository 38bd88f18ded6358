package simulation

import (
	"testing"
	"time"
)

// These scenarios show what an incident costs, or combine faults in ways that the generator seldom draws. Each must
// keep all the rules too. By default, ten payments of 200 ms arrive each second, and their clients don't retry.

// A tally counts what has become of some payments.
type tally struct {
	payments    int
	unpaid      int // the client never got a success
	lost        int // see operation.lost
	longestWait time.Duration
}

// tally counts the payments whose first request arrived in the given period.
func (w *world) tally(from, to time.Duration) (sum tally) {
	for _, op := range w.operations.all() {
		requests := op.requests.all()
		if op.sender != fromCustomer || requests == nil || requests[0].from < from || requests[0].from >= to {
			continue
		}
		sum.payments++
		if !op.requests.has(func(r *request) bool { return r.result == "200" }) {
			sum.unpaid++
		}
		if op.lost() {
			sum.lost++
		}
		for _, r := range requests {
			sum.longestWait = max(sum.longestWait, r.wait().length())
		}
	}
	return sum
}

func (w *world) total() tally { return w.tally(0, forever) }

func (sum tally) wantUnpaid(t *testing.T, atMost int) {
	t.Helper()
	if sum.unpaid > atMost || sum.payments == 0 {
		t.Errorf("%d of %d payments never succeeded, want at most %d", sum.unpaid, sum.payments, atMost)
	}
}

func (sum tally) wantLost(t *testing.T, atMost int) {
	t.Helper()
	if sum.lost > atMost || sum.payments == 0 {
		t.Errorf("%d of %d payments were lost for good, want at most %d", sum.lost, sum.payments, atMost)
	}
}

func (sum tally) wantWait(t *testing.T, atMost time.Duration) {
	t.Helper()
	if sum.longestWait > atMost || sum.payments == 0 {
		t.Errorf("one of %d payments waited for %v, want at most %v", sum.payments, sum.longestWait, atMost)
	}
}

func TestOrdinaryDay(t *testing.T) {
	sum := run(t, scenario{Instances: 3, TwoHosts: true, Pages: true, Until: 10 * sec}).total()
	sum.wantUnpaid(t, 0)
	sum.wantWait(t, slack)
}

func TestBriefOutageFailsNothing(t *testing.T) {
	for _, k := range []kind{storeDown, storeSilent, storeFrozen, storeLosesReplies, storeReadOnly, storeLostReplica, serviceStopped, paused} {
		t.Run(string(k), func(t *testing.T) {
			run(t, scenario{Workers: 20, Faults: []fault{k.at(3*sec, 6*sec)}}).total().wantUnpaid(t, 0)
		})
	}
}

func TestGatewayOutageCostsOnePayment(t *testing.T) {
	run(t, scenario{Faults: []fault{answers502.at(3*sec, 30*sec)}}).total().wantLost(t, 1)
}

func TestResendRecoversFromCrash(t *testing.T) {
	run(t, scenario{Resend: true, Faults: []fault{serviceCrashed.at(3*sec, 5*sec)}}).total().wantUnpaid(t, 0)
}

func TestKilledInstanceLosesNoWaitingKey(t *testing.T) {
	run(t, scenario{Retries: 5, Workers: 50, Faults: []fault{serviceStopped.at(3*sec, 7*sec), killed.at(6*sec, 8*sec)}}).total().wantUnpaid(t, 0)
}

// Some requests meet both outages of the store, and wait in the backlog between them.
func TestBacklogDoesNotUseUpTimeForStore(t *testing.T) {
	run(t, scenario{Work: sec, Faults: []fault{paused.at(3*sec, 20*sec), storeDown.at(21*sec, 22*sec), storeDown.at(28*sec, 29*sec)}})
}

// While a request holds its claim, no record of its key can appear and expire unseen.
func TestDialMayOutlastTTL(t *testing.T) {
	run(t, scenario{TTL: 2 * sec, Faults: []fault{packetsDropped.at(3*sec, 5500*ms), serviceStopped.at(5500*ms, 7*sec)}})
}

// The first trial finds the port closed. Keys that were waiting for the probe must not become trials after that.
func TestNoTrialWhilePortIsClosed(t *testing.T) {
	run(t, scenario{NoHealthPath: true, TwoHosts: true, Faults: []fault{answers502.at(3*sec, 4*sec), serviceStopped.at(4*sec, 9*sec)}})
}

func TestPauseRestartsTimeForService(t *testing.T) {
	run(t, scenario{Faults: []fault{serviceStopped.at(3*sec, 15*sec), pauseInterrupted.at(6*sec, 12*sec)}}).total().wantUnpaid(t, 0)
}

// The dials fail when the store is down, so the first attempts to release their claims fail too.
func TestFailedReleaseIsRepeated(t *testing.T) {
	run(t, scenario{Faults: []fault{packetsDropped.at(3*sec, 12*sec), storeDown.at(7*sec, 10*sec)}}).total().wantLost(t, 0)
}
