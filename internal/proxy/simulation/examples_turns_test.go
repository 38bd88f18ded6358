package simulation

import "testing"

func isUnguarded(d *delivery) bool { return !d.guarded }

func TestKeysThatFailOpenTakeTurns(t *testing.T) {
	run(t, scenario{FailOpen: true, Workers: 8, Faults: []fault{storeReadOnly.at(sec, 20*sec), paused.at(8*sec, 12*sec)}}).wantUnpaid(0)
}

// Claims fail quickly, so each request can afford to try its own.
func TestOnlyOwnClaimFailsOpen(t *testing.T) {
	r := run(t, scenario{FailOpen: true, Capacity: 1, Faults: []fault{storeReadOnly.at(3*sec, 12*sec)}})
	r.wantFew("failed open without a failed call", 0, func(op *operation) bool {
		return op.deliveries.has(isUnguarded) && !op.calls.has(func(c *storeCall) bool { return c.err != nil })
	})
}

// Each first request fails open, and its retry finds the claim that the store has yet to remove.
func TestRetryThatFindsClaimWaitsForStore(t *testing.T) {
	r := run(t, scenario{FailOpen: true, Work: 2 * sec, Timeout: 3 * sec, Retries: 1, Backoff: 10 * ms, Until: sec, Faults: []fault{storeLostReplica.at(0, 10*sec)}})
	r.wantFew("were answered before the store was back", 0, func(op *operation) bool {
		return op.requests.has(func(r *request) bool { return r.result != hungUp })
	})
}

// During a long outage, the first retry reads its key before it claims. The store stops between
// those two calls.
func TestKeyThatWasReadNeverFailsOpen(t *testing.T) {
	const stop = 50001*ms + ms/5
	r := run(t, scenario{FailOpen: true, Work: 80 * sec, Timeout: 50 * sec, Retries: 1, Backoff: ms / 100, Interval: 10 * sec, Until: 15 * sec, Faults: []fault{
		storeReadOnly.at(sec, stop), storeDown.at(stop, 58*sec),
	}})
	r.wantFew("failed open", 0, func(op *operation) bool { return op == r.payments[0] && op.deliveries.has(isUnguarded) })
}

// A new key arrives while a retry resends the payment that the crash has interrupted.
func TestResendKeepsItsTurn(t *testing.T) {
	r := run(t, scenario{Resend: true, Capacity: 1, Workers: 1, Work: 40 * sec, Interval: 50 * sec, Until: 200 * sec, Retries: 1, Backoff: 32 * sec, Faults: []fault{
		killed.at(150*sec, 151*sec), serviceCrashed.at(151*sec, 152*sec),
	}})
	r.wantFew("overloaded the service", 0, func(op *operation) bool {
		return op.deliveries.has(func(d *delivery) bool { return d.busyWith != nil })
	})
}

// A crash leaves unknown outcomes. Their retries arrive while health_path keeps new keys waiting.
func TestResendIgnoresBrokenHealthPath(t *testing.T) {
	r := run(t, scenario{Resend: true, Work: 3 * sec, Interval: 500 * ms, Retries: 1, Backoff: 50 * sec, Until: 15 * sec, Faults: []fault{
		killed.at(7*sec, 8*sec), serviceStopped.at(12*sec, 14*sec), healthPathBroken.at(12*sec, 90*sec),
	}})
	r.wantFew("kept their unknown outcomes", 0, func(op *operation) bool {
		requests := op.requests.all()
		return requests[0].result == hungUp && requests[1].result != "200"
	})
}

// Some requests are dialing when their host is found to be down. That is no failure to connect.
func TestOutageDuringDialSparesOtherHost(t *testing.T) {
	r := run(t, scenario{TwoHosts: true, Interval: 30 * ms, Until: 7 * sec, Faults: []fault{dnsSlow.at(2*sec, 9*sec).with(300 * ms), secondHostDown.at(4*sec, 8*sec)}})
	r.wantFew("waited for the other host", 0, func(op *operation) bool {
		return op.requests.has(func(r *request) bool { return r.host == mainHost && len(r.dials.all()) > 1 })
	})
}

// The first instance can't connect, and releases the keys for which retries wait on the second.
func TestDuplicateThatTakesOverNeedsTurn(t *testing.T) {
	run(t, scenario{Instances: 2, Capacity: 4, Workers: 4, Work: 3 * sec, Timeout: 3 * sec, Retries: 1, Backoff: 10 * ms, Interval: 50 * ms, Until: sec, Faults: []fault{
		packetsDropped.at(0, 20*sec).on(1),
	}}).wantLost(0)
}

// Duplicates wait up to 2 s for the store, and then a minute for the original request.
func TestDuplicateDoesNotWaitForStoreAgain(t *testing.T) {
	run(t, scenario{Duplicates: true, Work: 100 * sec, Until: 5 * sec, Faults: []fault{storeDown.at(7*sec, 9*sec)}}).wantWait(63 * sec)
}

// No new key arrives after the outage, so a delayed key must find out that claims work again.
func TestKeyWithTurnIgnoresEarlierClaimError(t *testing.T) {
	run(t, scenario{Until: 4 * sec, Faults: []fault{storeLostReplica.at(3*sec, 6500*ms)}}).wantUnpaid(0)
}

// The second instance completes duplicates of keys that are queued on the first, whose claims hang.
func TestKeyIsReadAlthoughClaimsHang(t *testing.T) {
	r := run(t, scenario{Instances: 2, FailOpen: true, Duplicates: true, Until: 20 * sec, Faults: []fault{
		paused.at(sec, 10*sec).on(1), storeLostReplica.at(10500*ms, 24*sec).on(1),
	}})
	r.wantFew("failed open although they were completed", 0, func(op *operation) bool {
		return op.deliveries.has(func(d *delivery) bool { return !d.guarded && op.lastWrite(record, d.from-storeTimeout-slack) != nil })
	})
}

// The store is back just before the pause ends, but its probe has yet to notice.
func TestNoKeyFailsOpenAfterStoreIsBack(t *testing.T) {
	r := run(t, scenario{FailOpen: true, Work: 10 * ms, Until: 9 * sec, Faults: []fault{storeSilent.at(sec, 11900*ms), paused.at(6*sec, 11*sec)}})
	r.since(6*sec).wantFew("failed open", 0, func(op *operation) bool { return op.deliveries.has(isUnguarded) })
}

// If the retries kept their turns while they wait for the first request, they would use up the
// capacity.
func TestWaitingDuplicatesHoldNoTurns(t *testing.T) {
	run(t, scenario{Capacity: 8, Work: 10 * sec, Interval: 3 * sec, Until: 10 * sec, Faults: []fault{
		retryStorm.at(sec, 2*sec),
	}}).wantWait(slack)
}
