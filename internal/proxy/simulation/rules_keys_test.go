package simulation

import (
	"net/http"
	"slices"
	"time"

	"idemproxy/internal/store/driver"
)

// checkAtMostOnce requires that an operation reaches the service again only if the guarantee report allows it.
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
			r.violates("ran twice")
		}
	}
}

// checkClaimed requires that a request is forwarded with a claim that the store has acknowledged, unless its route
// fails open and the store has failed.
func (d *delivery) checkClaimed() {
	r, in := d.request, d.request.in
	if d.guarded {
		acknowledged := func(c *storeCall) bool { return c.action == claim && c.applied != 0 && c.err == nil && c.to <= d.from }
		if !slices.ContainsFunc(r.calls(), acknowledged) {
			r.violates("forwarded without a claim")
		}
		return
	}
	recording := r.op.lastWrite(record, r.from)
	isCompleted := recording != nil && d.from < recording.applied+in.TTL
	readsWork := in.faultsIn(r.extendBack(storeTimeout+probeLag), storeDown, storeSilent, storeFrozen, storeSlow, storeLosesReplies, storeFlaky) == nil
	switch {
	case !in.FailOpen, !r.hadStoreFault() && !r.hadLongStoreOutage():
		r.violates("forwarded without a claim")
	case isCompleted && readsWork:
		r.violates("failed open although the record was readable")
	}
}

// checkResponse requires that a success is the operation's own and was recorded before it was delivered, and that
// an error about an earlier attempt is true.
func (r *request) checkResponse() {
	op := r.op
	switch r.result {
	case "200":
		if r.body != op.key || op.executions() == 0 {
			r.violates("wrong response")
		}
		if op.lastWrite(record, r.to) == nil && !r.hadStoreFault() && !r.hadLongStoreOutage() {
			r.violates("delivered before it was recorded")
		}
	case "outcome_unknown", "upstream_failed":
		serviceFailed := op.deliveries.has(func(d *delivery) bool { return d.from <= r.to && d.status != http.StatusOK })
		holderFailed := op.calls.has(func(c *storeCall) bool {
			return c.action == claim && c.applied != 0 && c.in.mayHaveLostLease(span{c.from, r.to})
		})
		if !serviceFailed && !holderFailed {
			r.violates("unknown outcome without a reason")
		}
	}
}

// checkFinalState requires that a key that was never sent ends up free, and that a success ends up recorded.
func (w *world) checkFinalState(op *operation) {
	abandoned := op.calls.has(func(c *storeCall) bool {
		stoppedTrying := c.in.timeWithoutStore(span{c.from, forever}) > w.lease()+w.TTL
		return c.action == claim && c.applied != 0 && (stoppedTrying || c.in.exitedUncleanly(forever))
	})
	sent := op.deliveries.where(func(d *delivery) bool { return d.guarded && d.status != http.StatusUnauthorized })
	takenOver := w.Resend && op.calls.has(func(c *storeCall) bool { return c.in.mayHaveLostLease(span{c.from, forever}) })
	switch {
	case abandoned, takenOver:
	case sent == nil && op.finalState != driver.Free:
		op.requests.all()[0].violates("held although never sent")
	case sent != nil && sent[len(sent)-1].status == http.StatusOK && op.lastWrite(record, forever) == nil:
		sent[0].request.violates("response never recorded")
	}
}

// mayHaveLostLease reports whether the instance may have been unable to renew a claim during a period. It renews
// when a third of the lease has passed.
func (in *instance) mayHaveLostLease(period span) bool {
	return in.exitedUncleanly(period.to) || in.timeWithoutStore(period) >= in.lease()*2/3
}

// exitedUncleanly reports whether the instance was killed, or exited without its store, before the given time.
func (in *instance) exitedUncleanly(before time.Duration) bool {
	if in.signal.kind == "" || in.signal.from > before {
		return false
	}
	return in.signal.kind == killed || in.timeWithoutStore(span{in.exited - storeTimeout, in.exited}) > 0
}
