package simulation

import (
	"errors"
	"net/http"
	"slices"
	"syscall"
	"time"
)

// checkNotPaused requires that no request runs while the operator may be restarting the service.
func (d *delivery) checkNotPaused() {
	running := d.span
	if !d.guarded { // the proxy cancels an unguarded request when its client leaves
		running.to = min(d.to, d.request.left)
	}
	isDuring := func(p pause) bool {
		isEarlierPage := d.request.op.sender == fromVisitor && d.request.dials.has(func(d *dial) bool { return d.from < p.granted.from-sec })
		// a pause waits only briefly for an unguarded GET
		return p.granted.overlap(running) > 0 && !isEarlierPage
	}
	if d.request.in.pauses.has(isDuring) && !d.request.hadShutdown() {
		d.request.report("ran during a pause")
	}
}

// checkNotKnownDown requires that no new key is lost to a service that the instance knows to be
// down.
func (d *delivery) checkNotKnownDown() {
	r, in := d.request, d.request.in
	if !d.isLostToOutage() {
		return
	}
	since, evidence := in.knownDown(r.host, d.from)
	if evidence == "" || d.from-since < slack {
		return
	}
	isTrial := in.NoHealthPath && !slices.ContainsFunc(d.earlierLosses(), func(earlier *delivery) bool {
		return earlier.from > since+slack && earlier.request.from > d.from-trialInterval
	})
	pathSeemsDeleted := in.probes.has(func(p *probe) bool {
		return p.status == http.StatusNotFound && p.to <= d.from && !in.passedBetween(r.host, span{p.to, d.from}) &&
			(p.to <= d.from-outageTimeout || p.from <= since && d.status == http.StatusNotFound)
	})
	// When one host is down, the keys of another wait only for probeGrace, which a slow connection
	// exceeds.
	probeWasSlow := in.TwoHosts && evidence != failedProbe && in.faultsIn(span{since + outageTimeout, d.from}, packetsDropped, backendSilent, dnsSlow) != nil
	if !isTrial && !pathSeemsDeleted && !probeWasSlow {
		r.report("sent to a service that is down, after " + evidence)
	}
}

// checkOutageNoticed requires that failures lead to a probe. After false alarms, the proxy skips up
// to seven unknown outcomes and seven 500s between two probes.
func (d *delivery) checkOutageNoticed() {
	if !d.isLostToOutage() || d.status == http.StatusNotFound {
		return
	}
	const enough = 2 * (7 + 1)
	earlier := slices.DeleteFunc(d.earlierLosses(), func(e *delivery) bool { return e.to > d.from-probeLag })
	during := span{d.cause.from, d.from}
	probed := d.request.in.probes.has(func(p *probe) bool { return p.host == d.request.host && during.covers(p.span) })
	if len(earlier) >= enough && !probed && d.request.in.faultsIn(during, packetsDropped, backendSilent) == nil {
		d.request.report("outage not noticed")
	}
}

// isLostToOutage reports whether d is a new key that failed because of a fault that the instance's
// probe can show.
func (d *delivery) isLostToOutage() bool {
	r, in := d.request, d.request.in
	// a shutdown ends the probes
	if d.cause.kind == "" || d.status == 0 || !d.guarded || d.isResend() || r.hadShutdown() {
		return false
	}
	if in.NoHealthPath {
		// A trial that succeeds makes the proxy ignore its probe, so only the first outage counts.
		// A 503 from a service whose workers are all busy means overload, not an outage.
		return d.status >= http.StatusBadGateway && d.busyWith == nil && len(in.faultsIn(span{0, d.from}, serviceFaults...)) == 1
	}
	return in.hasVerified(r.host)
}

// hasVerified reports whether health_path passed for a host before the service's first fault. If
// the proxy's first test of the path meets an outage, it takes the path for wrong.
func (in *instance) hasVerified(host string) bool {
	return in.passedBetween(host, span{0, in.faultsIn(span{0, forever}, serviceFaults...)[0].from})
}

// earlierLosses returns the new keys for d's host that the instance has lost to the same fault.
func (d *delivery) earlierLosses() []*delivery {
	return d.request.in.deliveries.where(func(e *delivery) bool {
		return e.request.host == d.request.host && e.cause == d.cause && e.from < d.from && e.guarded && !e.isResend()
	})
}

func (in *instance) passedBetween(host string, period span) bool {
	return in.probes.has(func(p *probe) bool {
		return p.host == host && p.status == http.StatusOK && period.covers(span{p.to, p.to})
	})
}

const failedProbe = "a failed probe"

// knownDown returns the earliest evidence that a host is down that no probe has refuted by the
// given time. The evidence is "" if there is none.
func (in *instance) knownDown(host string, now time.Duration) (since time.Duration, evidence string) {
	since = now
	consider := func(at time.Duration, what string, refutedBy ...string) {
		refutes := func(host string) bool { return in.passedBetween(host, span{at - slack, now}) }
		if at < since && !slices.ContainsFunc(refutedBy, refutes) {
			since, evidence = at, what
		}
	}
	for _, p := range in.probes.all() {
		// The first probe of a pause only finds out what to expect after the restart. It may be
		// slow to connect.
		forPause := in.pauses.has(func(pause pause) bool {
			connecting := span{pause.from, pause.from + 5*sec + slack}
			return pause.touches(p.span) || connecting.covers(p.span) && in.faultsIn(span{pause.from, pause.from + slack}, packetsDropped, backendSilent, dnsSlow) != nil
		})
		if p.host == host && p.status >= http.StatusInternalServerError && !forPause {
			consider(p.to, failedProbe, host)
		}
	}
	// The proxy probes one host on behalf of all after a start.
	if in.NoHealthPath || !in.hasVerified(mainHost) || in.TwoHosts && !in.hasVerified(secondHost) {
		return since, evidence
	}
	for _, at := range in.refusals() {
		consider(at, "a refused connection", mainHost, secondHost)
	}
	for _, p := range in.pauses.where(func(p pause) bool { return p.abandoned }) {
		consider(p.granted.to-slack, "an abandoned pause", mainHost, secondHost, upstreamHost)
	}
	return since, evidence
}

// refusals returns the times at which the service immediately refused the connection for a new key.
func (in *instance) refusals() (times []time.Duration) {
	for _, r := range in.requests.all() {
		for _, d := range r.dials.all() {
			isLast := !r.dials.has(func(next *dial) bool { return next != d && next.from == d.to })
			if d.length() == 0 && errors.Is(d.err, syscall.ECONNREFUSED) && isLast && r.isClaimedAt(d.from) {
				times = append(times, d.to)
			}
		}
	}
	return times
}

// isClaimedAt reports whether r has just claimed a new key from a healthy store.
func (r *request) isClaimedAt(now time.Duration) bool {
	c := r.op.lastWrite(claim, now)
	return c != nil && c.err == nil && now-c.from < slack && r.isSoleAttempt() && now <= r.wait().to
}

// checkNoOverload requires that a backlog does not overrun a service with most of its capacity to
// spare. The service must have room for the requests that are documented to skip the backlog.
func (d *delivery) checkNoOverload() {
	if d.busyWith == nil || d.request.in.faultsIn(span{0, d.from}, spike) != nil { // the totals limit a spike's losses
		return
	}
	// The window grows regardless, and a cold service has less capacity to spare; see
	// TestBacklogSparesColdService.
	isCold := d.request.in.faultsIn(span{d.busyWith[0].from, d.from}, serviceCold) != nil
	if !isCold && !d.skipsBacklog() && !slices.ContainsFunc(d.busyWith, (*delivery).skipsBacklog) {
		d.request.report("lost to a backlog that overran the service")
	}
}

// checkCapacity requires that an instance never runs more new keys than upstream.capacity.
func (d *delivery) checkCapacity() {
	isNewKey := func(d *delivery) bool { return d.guarded && !d.isResend() }
	in := d.request.in
	if in.Capacity == 0 || !isNewKey(d) {
		return
	}
	running := in.deliveries.where(func(other *delivery) bool { return other.from <= d.from && d.from < other.to && isNewKey(other) })
	if len(running) > in.Capacity {
		d.request.report("exceeded upstream.capacity")
	}
}

func (d *delivery) skipsBacklog() bool {
	r := d.request
	failedOpen := !d.guarded
	// such connections open together, as they would without the proxy
	slowDial := d.dialTime() > 0
	stalled := slices.ContainsFunc(r.calls(), func(c *storeCall) bool { // it waits no longer than the stall
		return c.err == nil && c.to <= d.from && c.length() > slack
	})
	return failedOpen || slowDial || stalled || d.isResend() || r.mayHaveHitLimit() || r.isUnrecognizedRetry()
}

// isUnrecognizedRetry reports whether r may be a retry that looks like a new key, because the
// earlier attempts went to other instances, exceeded a limit, or ended too long ago.
func (r *request) isUnrecognizedRetry() bool {
	wasRefused := r.in.Retries > 0 && r.in.instances.has(func(in *instance) bool { return in.signal.kind != "" })
	isPrompt := r.in.Instances == 1 && r.in.Backoff < outageTimeout && r.op.deliveries.all()[0].request == r
	exceededLimit := r.op.requests.has(func(other *request) bool { return other.to <= r.from && other.result == "overloaded" })
	return wasRefused || exceededLimit || r.op.requests.all()[0] != r && !isPrompt
}
