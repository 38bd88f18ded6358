package simulation

import (
	"net/http"
	"regexp"
	"slices"
	"time"
)

// checkPage requires that only a pause or the service itself can delay an unguarded request.
func (r *request) checkPage() {
	for _, d := range r.deliveries() {
		d.checkNotPaused()
	}
	switch {
	case r.hadServiceFault(), r.hadShutdown():
	case r.result != "200" && r.result != hungUp:
		r.violates("page failed")
	case r.length() > slack && !r.hadPause():
		r.violates("page delayed")
	}
}

// checkNoNeedlessWait requires that a new key is forwarded immediately while the store and the service are healthy,
// whatever other keys are doing. After a failure, it may wait briefly for a probe, and then for its turn.
func (r *request) checkNoNeedlessWait() {
	in, arrival := r.in, span{r.from, r.from + probeGrace}
	if !r.isOnly() || r.host == unknownHost || in.lastDisturbance(arrival.to) >= r.from || r.hadShutdown() {
		return
	}
	limit := slack
	if in.probes.has(func(p *probe) bool { return p.touches(arrival) }) {
		limit += probeGrace + backlogLimit(probeGrace)
	}
	if r.wait().length() > limit && in.lastDisturbance(r.from+limit) < r.from {
		r.violates("queued although nothing had delayed it")
	}
}

// lastDisturbance returns until when requests can have waited for the faults and pauses that began before a time.
func (in *instance) lastDisturbance(before time.Duration) (end time.Duration) {
	for _, f := range in.faultsIn(span{0, before}, slices.Concat(storeFaults, serviceFaults)...) {
		end = max(end, f.noticedEnd())
	}
	for _, p := range in.pauses.where(func(p pause) bool { return p.from <= before }) {
		end = max(end, p.to)
	}
	return end
}

// checkEndsInTime requires that each wait ends at its limit.
func (r *request) checkEndsInTime() {
	in, wait := r.in, r.wait()
	if r.hadShutdown() && in.signal.kind == killed {
		return
	}
	// outlasts reports whether r waited for longer than limit from the start, during one fault of the given kinds.
	outlasts := func(limit time.Duration, kinds ...kind) bool {
		period := span{r.from, r.from + limit + slack}
		faults := in.faultsIn(period.extendBack(storeTimeout), slices.Concat(storeFaults, serviceFaults)...)
		return wait.to > period.to && len(faults) == 1 && faults[0].covers(period) && slices.Contains(kinds, faults[0].kind)
	}
	if r.isOnly() && !r.hadPause() && r.host != unknownHost {
		if outlasts(r.storeLimit()+storeTimeout, storeSilent, storeFrozen) || outlasts(r.storeLimit(), storeDown) {
			r.violates("waited too long for the store")
		}
		if outlasts(r.storeLimit()+storeTimeout, storeLostReplica) || outlasts(r.storeLimit(), storeReadOnly) {
			r.violates("waited too long for a store that only reads")
		}
		if outlasts(outageTimeout+lastDial, serviceStopped, serviceCrashed, packetsDropped, answers500, answers502, serviceFull) {
			r.violates("waited too long for the service")
		}
	}

	// Whatever has happened, only the backlog or another request with the key can delay r afterward.
	recovered := max(in.lastDisturbance(wait.to), r.from) + probeGrace
	limit := backlogLimit(recovered - r.op.requests.all()[0].from)
	if !r.isOnly() {
		limit += inFlightWait
	}
	if wait.to > recovered+limit {
		r.violates("waited too long in the backlog")
	}
	if r.result == hungUp && wait.to > r.left+slack && r.dials.all() == nil && !r.hadStoreFault() {
		r.violates("kept waiting after its client had left")
	}
}

// storeLimit returns how long r may wait for the store.
func (r *request) storeLimit() time.Duration { return min(outageTimeout, r.in.TTL/3) }

// checkGivesUpNoEarlier requires that a retryable error has a reason, and follows a full wait.
func (r *request) checkGivesUpNoEarlier() {
	in := r.in
	mayHaveLostClaim := in.mayHaveLostLease(r.span)
	if r.hadShutdown() {
		return
	}
	switch r.result {
	case "overloaded":
		if !r.hadNoRoom() {
			r.violates("overloaded without a reason")
		}
	case "in_progress":
		if r.isOnly() && !r.hadStoreFault() {
			r.violates("in progress without a duplicate")
		}
	case "upstream_unreachable":
		switch {
		case !r.hadServiceFault() && !r.hadNoRoom():
			r.violates("blamed a healthy service")
		case r.hadNoRoom(), mayHaveLostClaim:
		case r.length() < outageTimeout:
			r.violates("gave up on the service early")
		case r.lastPause().length() >= outageTimeout && r.to-r.lastPause().to < outageTimeout:
			r.violates("gave up on the service early, after a long pause")
		case r.to-r.lastPause().to < outageTimeout:
			r.violates("gave up on the service early, after a short pause")
		}
	case "store_unavailable":
		switch {
		case r.hadLongStoreOutage():
		case !r.hadStoreFault():
			r.violates("blamed a healthy store")
		case mayHaveLostClaim, in.FailOpen, r.crowd() > in.MaxConcurrent/4:
		case in.timeWithoutStore(span{max(r.from, r.lastPause().to), r.to}) >= r.storeLimit():
		case r.isAlone() && !r.hadPause() && !r.hadServiceFault():
			r.violates("gave up on the store early")
		default:
			r.violates("gave up on the store early, after another wait")
		}
	}
}

// lastPause returns the last pause that was granted before r ended, or the zero span. A pause restarts r's limits.
func (r *request) lastPause() (last span) {
	for _, p := range r.in.pauses.all() {
		if p.granted.from < r.to && p.granted.to > last.to {
			last = p.granted
		}
	}
	return last
}

// checkWaitsWithoutClaim requires that a new key is not claimed while it waits, because a crash would then lose it.
// Only a claim that the store has granted late may wait.
func (r *request) checkWaitsWithoutClaim() {
	if !r.isOnly() || r.hadStoreFault() || r.hadShutdown() {
		return
	}
	if all := r.deliveries(); all != nil && all[0].guarded {
		if c := r.op.lastWrite(claim, all[0].from); c != nil && all[0].from-all[0].dialTime()-c.to > slack && !r.hadNoRoom() {
			if r.hadServiceFault() && c.from-r.from > slack {
				r.violates("waited with its claim, after a wait for a probe")
			} else {
				r.violates("waited with its claim")
			}
		}
	}
	for _, d := range r.dials.where(func(d *dial) bool { return d.err != nil && r.isClaimedAt(d.from) }) {
		for _, f := range r.in.faultsIn(d.span, serviceStopped, serviceCrashed) {
			// A probe or a dial from before the fault can end the wait once more.
			known := func(at time.Duration) bool { return f.from+slack < at && at < d.from-slack }
			if slices.ContainsFunc(r.in.refusals(), known) {
				r.violates("claimed although the port is known to be closed")
			}
		}
	}
}

// checkStoreCalls requires that an undisturbed request makes one call to claim and one to complete, and that a waiting
// request does not spin.
func (r *request) checkStoreCalls() {
	calls := slices.DeleteFunc(r.calls(), func(c *storeCall) bool { return c.action != read && c.action != claim && c.action != record })
	if r.isOnly() && r.in.lastDisturbance(r.to) == 0 && r.in.faultsIn(span{0, r.to}, stranger) == nil && len(calls) > 2 {
		r.violates("made more than two store calls")
	}
	burst := 20 * len(r.op.requests.all())
	for i := burst; i < len(calls); i++ {
		if calls[i].to-calls[i-burst].to < time.Duration(burst)*ms {
			r.violates("spun on the store")
			return
		}
	}
}

var nonzeroGauge = regexp.MustCompile(`\nidemproxy_(waiting|in_flight|unrecorded_responses|buffered_bytes|client_memory_bytes|store_unavailable|not_ready)(\{.*\})? [^0].*`)

// checkRecovered requires that the faults have left nothing behind; see instance.inspect.
func (in *instance) checkRecovered() {
	for _, r := range in.requests.where(func(r *request) bool { return r.op.sender == fromInspector }) {
		if all := r.deliveries(); len(all) != 1 || all[0].status != http.StatusOK || r.result != "200" {
			r.violates("failed after the faults")
		}
	}
	if in.finalPause != nil {
		in.violations.add(violation{name: "can't pause after the faults", subject: in.finalPause.Error()})
	}
	if gauge := nonzeroGauge.FindString(in.finalMetrics); gauge != "" {
		in.violations.add(violation{name: "gauge not zero after the faults", subject: gauge})
	}
}
