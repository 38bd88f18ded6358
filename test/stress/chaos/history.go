package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// A history holds all attempts and executions of a key in one scope.
type history struct {
	attempts    []attempt   // in order of completion
	received    []execution // requests that reached the upstream or its gateway
	executions  []execution // those of them that were executed
	payments    []payment   // rows in the service's database
	events      []event     // all faults of the run
	releases    bool        // on_unknown_outcome is set to "release"
	fingerprint bool        // the key is derived from a fingerprint
	reconciles  bool        // on_unknown_outcome is set to "reconcile"
	resends     bool        // on_unknown_outcome is set to "resend"
	patient     bool        // see patientLease

	replaysEarly   bool // see tolerates
	lackedEvidence bool // see evidenceLog.mayHaveClaimedWithout
}

// An anomaly is a kind of guarantee violation. test/stress/chaos/README.md defines each one.
type anomaly int

const (
	executedTwice anomaly = iota
	changed
	stuck
	rejectedWithoutCause
	forgotten
	contradictory
	mishandled
	dropped
	anomalyCount
)

func (a anomaly) String() string {
	return [...]string{"executed twice", "changed", "stuck", "rejected without cause", "forgotten", "contradictory", "mishandled", "dropped"}[a]
}

// anomalies returns the anomalies found in any of a key's hops, in sorted order.
func (h *history) anomalies() (all []anomaly) {
	hops := []history{*h}
	if !h.resends {
		hops = h.hops()
	}
	for i, hop := range hops {
		// If an earlier hop is permanently rejected, clients can't reach this hop to learn its
		// final state.
		unreachable := i > h.last().hop
		for a, found := range hop.check() {
			if a := anomaly(a); found && (!unreachable || a == executedTwice || a == changed) {
				all = append(all, a)
			}
		}
	}
	if h.mishandled() {
		all = append(all, mishandled)
	}
	if h.dropped() {
		all = append(all, dropped)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// check reports which anomalies occur in the history of a single hop.
func (h *history) check() [anomalyCount]bool {
	if h.fingerprint {
		return h.checkFingerprint()
	}
	if h.reconciles {
		return h.checkReconciling()
	}
	if h.resends {
		return h.checkResending()
	}
	last, operations := h.last(), h.operations()
	return [anomalyCount]bool{
		executedTwice:        len(h.executions) > 1,
		changed:              h.changed() || slices.ContainsFunc(operations, func(o porcupine.Operation) bool { return o.Input == stepUnexpected }),
		stuck:                !last.final() || h.releases && last.code == "outcome_unknown",
		rejectedWithoutCause: last.code == "outcome_unknown" && !h.mustBeRecorded() && !h.mayBeUnknown(),
		forgotten:            h.forgotten(),
		contradictory:        !porcupine.CheckOperations(model(), operations),
	}
}

// last returns the final attempt, which was made after all faults were repaired.
func (h *history) last() attempt { return h.attempts[len(h.attempts)-1] }

// changed reports whether clients got two different responses, a response that no execution
// produced, or the response to a different request.
func (h *history) changed() bool {
	first := slices.IndexFunc(h.attempts, attempt.delivered)
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		given := slices.ContainsFunc(h.executions, func(e execution) bool { return e.digest == a.digest })
		return a.delivered() && (!given || a.otherBody || a.digest != h.attempts[first].digest || a.header != h.attempts[first].header)
	})
}

// unavailable reports whether an attempt got an expected 503 that any key can get: the store was
// down, or the request was still queued when its instance shut down. Nothing else in these tests
// should cause "overloaded".
func (h *history) unavailable(a attempt) bool {
	if a.code != "overloaded" {
		return a.code == "store_unavailable"
	}
	return a.shouldRetry && slices.ContainsFunc(h.events, func(e event) bool {
		return e.name == "instance drained" && e.instance == a.instance && e.from <= a.end && a.begin <= e.to
	})
}

// mayBeUnknown reports whether the key may legitimately have an unknown outcome. That is the case
// if an attempt had an unknown outcome or got no response, or if an instance that may have held the
// claim has exited.
func (h *history) mayBeUnknown() bool {
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return !a.unsent && (a.unknown() || a.status == 0 || exitedAfter(h.events, a))
	})
}

// mustBeRecorded reports whether the key must end up with a record. That is the case if a client
// got the response, and either the response was already recorded or the instance that served it
// kept running.
func (h *history) mustBeRecorded() bool {
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return a.delivered() && (a.replay || h.recordedBeforeDelivery(a) || !exitedAfter(h.events, a))
	})
}

// forgotten reports whether the key is rejected even though its response should have been recorded.
// A response_not_stored rejection counts even if an instance exited, because only a running
// instance can decide not to store a response.
func (h *history) forgotten() bool {
	if h.last().code == "response_not_stored" {
		return !slices.ContainsFunc(h.attempts, h.mayHaveStalled)
	}
	return h.last().rejected() && h.mustBeRecorded()
}

// mayHaveStalled reports whether an attempt's response was a stream that the client didn't receive
// in full within responseTimeout. The proxy need not record such a stream, even if the stream
// appeared stalled only because the instance was paused.
func (h *history) mayHaveStalled(a attempt) bool {
	stream := slices.ContainsFunc(h.executions, func(e execution) bool { return e.attempt == a.number && e.stage == stageStream })
	return stream && (a.status == 0 || time.Duration(a.end-a.begin) >= responseTimeout)
}

// mayBeReopened reports whether the key may have changed from response_not_stored to
// outcome_unknown. The proxy stops recording a stalled stream, and marks the outcome as unknown if
// it later cuts that stream off.
func (h *history) mayBeReopened() bool {
	return h.last().code == "outcome_unknown" && slices.ContainsFunc(h.attempts, func(a attempt) bool { return a.status == 0 && h.mayHaveStalled(a) })
}

// recordedBeforeDelivery reports whether an attempt was executed and nothing prevented its response
// from being recorded before delivery. It returns false if the response took storeTimeout/2 or
// longer, because a store can time out on a busy machine without any injected fault.
func (h *history) recordedBeforeDelivery(a attempt) bool {
	fast := slices.ContainsFunc(h.executions, func(e execution) bool {
		return e.attempt == a.number && time.Duration(a.end-e.at) < storeTimeout/2
	})
	return fast && a.delivered() && !cutOff(h.events, a)
}

// undisturbed reports whether an attempt was so fast, and so far from any store fault, that its
// store writes must have succeeded.
func (h *history) undisturbed(a attempt) bool {
	return time.Duration(a.end-a.begin) < storeTimeout/2 && !cutOff(h.events, a)
}

// forwarded reports whether the upstream executed an attempt.
func (h *history) forwarded(a attempt) bool {
	return slices.ContainsFunc(h.executions, func(e execution) bool { return e.attempt == a.number })
}

// forwardedAfterUnknown reports whether an attempt was forwarded that began after another attempt
// had ended with an unknown outcome.
func (h *history) forwardedAfterUnknown() bool {
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return a.unknown() && slices.ContainsFunc(h.attempts, func(b attempt) bool { return b.hop == a.hop && b.begin > a.end && h.forwarded(b) })
	})
}

// String returns a timeline of the key's attempts and executions, and of the faults near its first
// attempt.
func (h *history) String() string {
	var b strings.Builder
	ms := func(t int64) float64 { return float64(t-h.attempts[0].begin) / 1e6 }
	for _, a := range h.attempts {
		fmt.Fprintf(&b, "%9.1f to %9.1f ms  attempt %d, hop %d, at instance %d: %v\n", ms(a.begin), ms(a.end), a.number, a.hop, a.instance, a)
	}
	for _, e := range h.received {
		fmt.Fprintf(&b, "%22.1f ms  received attempt %d: %x, %s, delay %v\n", ms(e.at), e.attempt, e.digest, e.stage, e.delay)
	}
	for _, p := range h.payments {
		fmt.Fprintf(&b, "%25s  committed %d %x, receipt %s\n", "", p.status, p.digest(), p.receipt)
	}
	for _, e := range h.events {
		if ms(e.to) > -10_000 && ms(e.from) < 10_000 {
			fmt.Fprintf(&b, "%9.1f to %9.1f ms  %s (instance %d)\n", ms(e.from), ms(e.to), e.name, e.instance)
		}
	}
	return b.String()
}
