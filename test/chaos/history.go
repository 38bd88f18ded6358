package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// A history is all that is known of a key in one scope.
type history struct {
	attempts    []attempt // in the order in which they ended
	executions  []execution
	events      []event // of the whole run
	releases    bool    // on_unknown_outcome is release
	fingerprint bool    // the key is derived from a fingerprint
}

// An anomaly is what can be wrong with a key. docs/chaos.md says what each means.
type anomaly int

const (
	executedTwice anomaly = iota
	changed
	stuck
	refusedWithoutCause
	forgotten
	contradictory
	anomalyCount
)

func (a anomaly) String() string {
	return [...]string{"executed twice", "changed", "stuck", "refused without cause", "forgotten", "contradictory"}[a]
}

// anomalies returns everything that is wrong with any hop of a key.
func (h *history) anomalies() (all []anomaly) {
	for i, hop := range h.hops() {
		// If an earlier hop ends up rejected, clients cannot reach this one to learn its final state.
		unreachable := i > h.last().hop
		for a, found := range hop.check() {
			if a := anomaly(a); found && (!unreachable || a == executedTwice || a == changed) {
				all = append(all, a)
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// check reports which anomalies the history of a single hop has.
func (h *history) check() [anomalyCount]bool {
	if h.fingerprint {
		return h.checkFingerprint()
	}
	last, operations := h.last(), h.operations()
	return [anomalyCount]bool{
		executedTwice:       len(h.executions) > 1,
		changed:             h.changed() || slices.ContainsFunc(operations, func(o porcupine.Operation) bool { return o.Input == stepUnexpected }),
		stuck:               !last.settled() || h.releases && last.code == "outcome_unknown",
		refusedWithoutCause: last.code == "outcome_unknown" && !h.mustBeRecorded() && !h.mayBeUnknown(),
		forgotten:           h.forgotten(),
		contradictory:       !porcupine.CheckOperations(model(), operations),
	}
}

// last is the attempt that settled the key after all faults, or failed to.
func (h *history) last() attempt { return h.attempts[len(h.attempts)-1] }

// changed reports whether clients got two different responses, one that no execution gave, or one to another request.
func (h *history) changed() bool {
	first := slices.IndexFunc(h.attempts, attempt.delivered)
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		given := slices.ContainsFunc(h.executions, func(e execution) bool { return e.digest == a.digest })
		return a.delivered() && (!given || a.otherBody || a.digest != h.attempts[first].digest || a.header != h.attempts[first].header)
	})
}

// mayBeUnknown reports whether the outcome may be unknown by right: a client was told so about its own
// request, or got no response, or a replica that may have had a claim has ended.
func (h *history) mayBeUnknown() bool {
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return !a.unsent && (a.unknown() || a.status == 0 || endedAfter(h.events, a))
	})
}

// mustBeRecorded reports whether the key must have a record in the end: a client got the response, and
// it was recorded by then, or its replica has lived on.
func (h *history) mustBeRecorded() bool {
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return a.delivered() && (a.replay || h.recordedAtOnce(a) || !endedAfter(h.events, a))
	})
}

// forgotten reports whether the key is refused although it should have a response. A replica that ends is
// no excuse for response_not_stored: it has decided that while it lived.
func (h *history) forgotten() bool {
	if h.last().code == "response_not_stored" {
		return !slices.ContainsFunc(h.attempts, h.mayHaveStoodStill)
	}
	return h.last().refused() && h.mustBeRecorded()
}

// mayHaveStoodStill reports whether an attempt got a stream, and its client did not see that end in time.
// Such a stream need not be kept. To a replica that was paused, every stream has stood still.
func (h *history) mayHaveStoodStill(a attempt) bool {
	stream := slices.ContainsFunc(h.executions, func(e execution) bool { return e.attempt == a.number && e.stage == stageStream })
	return stream && (a.status == 0 || time.Duration(a.end-a.begin) >= responseTimeout)
}

// recordedAtOnce reports whether an attempt was executed, and nothing kept its response from being recorded
// before it was delivered. A slow one is excused: on a busy machine a store times out without any fault.
func (h *history) recordedAtOnce(a attempt) bool {
	fast := slices.ContainsFunc(h.executions, func(e execution) bool {
		return e.attempt == a.number && time.Duration(a.end-e.at) < storeTimeout/2
	})
	return fast && a.delivered() && !cutOff(h.events, a)
}

// String tells what happened to the key, and the faults around its first attempt.
func (h *history) String() string {
	var b strings.Builder
	ms := func(t int64) float64 { return float64(t-h.attempts[0].begin) / 1e6 }
	for _, a := range h.attempts {
		fmt.Fprintf(&b, "%9.1f to %9.1f ms  attempt %d, hop %d, at replica %d: %v\n", ms(a.begin), ms(a.end), a.number, a.hop, a.replica, a)
	}
	for _, e := range h.executions {
		fmt.Fprintf(&b, "%22.1f ms  executed attempt %d: %x, %s, delay %v\n", ms(e.at), e.attempt, e.digest, e.stage, e.delay)
	}
	for _, e := range h.events {
		if ms(e.to) > -10_000 && ms(e.from) < 10_000 {
			fmt.Fprintf(&b, "%9.1f to %9.1f ms  %s (replica %d)\n", ms(e.from), ms(e.to), e.name, e.replica)
		}
	}
	return b.String()
}
