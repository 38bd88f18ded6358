package simulation

import (
	"net/http"
	"slices"
	"strconv"
	"time"

	"idemproxy/internal/store/driver"
)

// checkAtMostOnce requires that an operation reaches the service again only if the guarantee report
// allows it.
func (w *world) checkAtMostOnce(op *operation) {
	all := op.deliveries.where(func(d *delivery) bool { return d.guarded }) // checkClaimed covers the others
	for i := 1; i < len(all); i++ {
		first, r := all[i-1], all[i].request
		recording := op.lastWrite(record, all[i].from)
		isRecorded := recording != nil && recording.from >= first.to
		hasExpired := isRecorded && recording.applied+w.TTL <= all[i].from+ms

		released := first.status == http.StatusUnauthorized
		deduplicated := w.Resend && first.operationID != "" && first.operationID == all[i].operationID
		resent := deduplicated && !isRecorded
		expiredBeforeArrival := hasExpired && recording.applied+w.TTL <= r.from+slack
		expiredBeforeRead := hasExpired && recording.applied <= r.from+slack && r.hadStoreFault()
		if !released && !resent && !expiredBeforeArrival && !expiredBeforeRead {
			r.reportCritical("ran twice")
		}
	}
}

// checkClaimed requires that a request is forwarded with a claim that the store has acknowledged,
// unless its route fails open and the store has failed.
func (d *delivery) checkClaimed() {
	r, in := d.request, d.request.in
	if d.guarded {
		acknowledged := func(c *storeCall) bool { return c.action == claim && c.applied != 0 && c.err == nil && c.to <= d.from }
		if !slices.ContainsFunc(r.calls(), acknowledged) {
			r.reportCritical("forwarded without a claim")
		}
		// stores count whole milliseconds, so a lease may end there up to 1 ms early
		isInLastMillisecond := slices.ContainsFunc(r.calls(), func(c *storeCall) bool {
			left := c.from + in.lease() - d.from
			return (c.action == claim || c.action == renew) && c.err == nil && 0 < left && left < ms
		})
		// an operator may release such a key at any moment
		if d.keyState != driver.Claimed && !isInLastMillisecond {
			r.reportCritical("forwarded after its claim was lost")
		}
		if c := r.op.lastWrite(release, d.to); c != nil && c.applied > d.from {
			r.reportCritical("key freed while its request ran")
		}
		return
	}
	recording := r.op.lastWrite(record, r.from)
	// an unguarded request may dial for a while
	hasJustFailed := slices.ContainsFunc(r.calls(), func(c *storeCall) bool {
		return c.err != nil && (c.to == d.from || r.dials.has(func(own *dial) bool { return own.from == c.to }))
	})
	// reading the evidence, or waiting for longer than the TTL
	hasOtherFailures := in.Resend || in.TTL < forever
	isCompleted := recording != nil && d.from < recording.applied+in.TTL
	readsWork := in.faultsIn(r.extendBack(storeTimeout+probeLag), storeDown, storeSilent, storeFrozen, storeSlow, storeLosesReplies, storeDelaysCalls, storeFlaky) == nil
	switch {
	case !in.FailOpen, !r.hadStoreFault() && !r.hadLongStoreOutage():
		r.reportCritical("forwarded without a claim")
	case !hasJustFailed && !r.hadLongStoreOutage() && !hasOtherFailures:
		r.report("failed open without trying the store")
	case r.isAloneOnInstance() && slices.ContainsFunc(r.calls(), func(c *storeCall) bool { return c.action != release && c.found == driver.Claimed && c.to <= d.from }):
		r.reportCritical("failed open after it had found its key in progress")
	case isCompleted && readsWork:
		r.reportCritical("failed open although the record was readable")
	}
}

// checkResponse requires that a success is the operation's own and was recorded before it was
// delivered, and that an error about an earlier attempt is true.
func (r *request) checkResponse() {
	op := r.op
	switch r.result {
	case "200":
		if r.body != op.key || op.executions() == 0 {
			r.reportCritical("wrong response")
		}
		if op.lastWrite(record, r.to) == nil && !r.hadStoreFault() && !r.hadLongStoreOutage() {
			r.report("delivered before it was recorded")
		}
	case "outcome_unknown", "upstream_failed":
		serviceFailed := op.deliveries.has(func(d *delivery) bool { return d.from <= r.to && d.status != http.StatusOK })
		holderFailed := op.calls.has(func(c *storeCall) bool {
			return c.action == claim && c.applied != 0 && c.in.mayHaveLostLease(span{c.from, r.to})
		})
		if !serviceFailed && !holderFailed {
			r.report("unknown outcome without a reason")
		}
	case hungUp, "in_progress", "overloaded", "store_unavailable", "upstream_unreachable": // see rules_waits_test.go
	default:
		if !op.deliveries.has(func(d *delivery) bool { return strconv.Itoa(d.status) == r.result }) {
			r.reportCritical("unexpected response " + r.result)
		}
	}
}

// checkFinalState requires that a key that was never sent ends up free, and that a success ends up
// recorded.
func (w *world) checkFinalState(op *operation) {
	abandoned := op.requests.has((*request).mayHaveAbandonedClaim)
	sent := op.deliveries.where(func(d *delivery) bool { return d.guarded && d.status != http.StatusUnauthorized })
	switch {
	case abandoned:
	case sent == nil && op.finalState != driver.Free:
		// an expired claim stays for unknown_ttl, whatever the TTL is
		op.requests.all()[0].reportCritical("held although never sent")
	case len(sent) > 0 && sent[len(sent)-1].status == http.StatusOK && op.lastWrite(record, forever) == nil:
		sent[0].request.report("response never recorded")
	}
}

// mayHaveAbandonedClaim reports whether r's instance may have had no chance to end a claim that r
// made.
func (r *request) mayHaveAbandonedClaim() bool {
	in := r.in
	if !r.hadStoreFault() {
		return in.exitedUncleanly(r.to + slack)
	}
	afterward := span{r.from, forever} // the instance keeps trying in the background
	stoppedTrying := in.timeWithoutStore(afterward) > in.lease()+in.TTL
	takenOver := in.Resend && in.mayHaveLostLease(afterward)
	return in.exitedUncleanly(forever) || stoppedTrying || takenOver
}

// mayHaveLostLease reports whether the instance may have been unable to renew a claim during a
// period. It renews when a third of the lease has passed.
func (in *instance) mayHaveLostLease(period span) bool {
	return in.exitedUncleanly(period.to) || in.timeWithoutStore(period) >= in.lease()*2/3
}

// exitedUncleanly reports whether the instance was killed, or exited without its store, before the
// given time.
func (in *instance) exitedUncleanly(before time.Duration) bool {
	if in.signal.kind == "" || in.signal.from > before {
		return false
	}
	return in.signal.kind == killed || in.timeWithoutStore(span{in.exited - storeTimeout, in.exited}) > 0
}
