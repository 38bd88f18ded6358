package main

import (
	"slices"
	"strings"
	"time"
)

const (
	// fingerprintHold is how long a fingerprint key is protected from another execution if no
	// client saw its response.
	fingerprintHold = 10 * time.Minute
	// disconnectMargin is how long a running proxy may take to notice that a client has
	// disconnected.
	disconnectMargin = 750 * time.Millisecond
	// clockMargin allows for stores that round expiry times or cache their clock.
	clockMargin = 50 * time.Millisecond
)

// checkFingerprint is the variant of history.check for a key that is derived from a fingerprint.
// Such a key expires during the run and may then be executed again, but not before the time that
// protectedUntil returns for the previous execution.
func (h *history) checkFingerprint() (found [anomalyCount]bool) {
	for i := 1; i < len(h.executions); i++ {
		if h.executions[i].at+int64(clockMargin) < h.protectedUntil(h.executions[i-1]) {
			found[executedTwice] = true
		}
	}
	found[changed] = slices.ContainsFunc(h.attempts, func(a attempt) bool {
		if !a.delivered() {
			return a.status != 0 && !h.unavailable(a) && a.step() == stepUnexpected
		}
		return !slices.ContainsFunc(h.executions, func(e execution) bool { return e.digest == a.digest }) ||
			slices.ContainsFunc(h.attempts, func(b attempt) bool { return b.digest == a.digest && b.header != a.header })
	})
	found[stuck] = !h.last().final()
	found[rejectedWithoutCause] = h.last().code == "outcome_unknown" && !h.mayBeUnknown()
	return found
}

// protectedUntil returns the earliest time at which the key may become free again after the
// execution e.
func (h *history) protectedUntil(e execution) int64 {
	owner := h.attempts[slices.IndexFunc(h.attempts, func(a attempt) bool { return a.number == e.attempt })]
	until := owner.begin + int64(fingerprintHold)
	if owner.unknown() || e.stage == stageAfter || e.stage == stageHalf || e.stage == stage503 {
		return until
	}
	// The fingerprint window starts when the response is first delivered. Attempts without a
	// response also count, because the proxy may believe that it delivered a response that the
	// client never received.
	for _, a := range h.attempts {
		if a.digest == e.digest || a.status == 0 && !a.unsent && !h.seenToDisconnect(a, e) {
			until = min(until, max(a.begin, e.respondedAt())+int64(fingerprintWindow))
		}
	}
	return until
}

// seenToDisconnect reports whether the proxy must have noticed the client's disconnection in
// attempt a before the upstream responded to execution e. If the proxy crashed before the response,
// it is treated as having noticed.
func (h *history) seenToDisconnect(a attempt, e execution) bool {
	paused := slices.ContainsFunc(h.events, func(ev event) bool {
		return strings.HasPrefix(ev.name, "instance paused") && ev.instance == a.instance && ev.from <= e.respondedAt() && a.end <= ev.to
	})
	return !paused && max(a.end, e.at)+int64(disconnectMargin) < e.respondedAt()
}
