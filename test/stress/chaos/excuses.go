package main

import (
	"fmt"
	"slices"
	"strings"
)

// An excuse is a rule under which the checker accepts what would otherwise be an anomaly. One that
// covers nearly every key leaves the checker blind, so each run reports their shares. No excuse
// applies to a duplicate.
type excuse int

const (
	excuseUnknown excuse = iota
	excuseLateRecord
	excuseMissingRecord
	excuseLostRecord
	excuseStalledStream
	excuseLateRollback
	excuseNoEvidence
	excuseCount
)

func (e excuse) String() string {
	return [...]string{
		"unknown outcome", "late record", "missing record", "record lost in a failover",
		"stalled stream", "late rollback", "no evidence",
	}[e]
}

// excuseShares counts, for each excuse, the keys of the kind that it concerns, and those of them
// that it would cover if they had the anomaly.
type excuseShares [excuseCount]struct{ keys, covered int }

func (s *excuseShares) add(h *history) {
	note := func(e excuse, concerned, covered bool) {
		count(&s[e].keys, concerned)
		count(&s[e].covered, concerned && covered)
	}
	// Leave out the final retries, whose replays would hide how the checker treats a key that
	// has none.
	during := *h
	during.attempts = slices.DeleteFunc(slices.Clone(h.attempts), func(a attempt) bool { return a.begin > h.faultsEnded() })
	if len(during.attempts) == 0 {
		return
	}
	delivered := slices.ContainsFunc(during.attempts, attempt.delivered)

	note(excuseUnknown, !h.resends, during.mayBeUnknown())
	note(excuseLateRecord, delivered, !h.recordedInTime())
	note(excuseMissingRecord, delivered && !h.resends, !during.mustBeRecorded())
	note(excuseLostRecord, delivered && h.replaysEarly, h.tolerates(forgotten))
	note(excuseStalledStream, !h.resends, slices.ContainsFunc(during.attempts, h.mayHaveStalled))
	first := during.attempts[0]
	note(excuseLateRollback, h.patient, h.patient && h.rollbackPrevented(first, first.begin+int64(patientLease)))
	note(excuseNoEvidence, h.resends, h.lackedEvidence)
}

func (s *excuseShares) String() string {
	var all []string
	for e := range excuseCount {
		if s[e].keys > 0 {
			all = append(all, fmt.Sprintf("%v %.0f%%", e, 100*float64(s[e].covered)/float64(s[e].keys)))
		}
	}
	return "share of keys that each excuse covers: " + strings.Join(all, ", ")
}

// faultsEnded returns the time at which the last fault was repaired.
func (h *history) faultsEnded() int64 {
	if len(h.events) == 0 {
		return 0
	}
	return h.events[len(h.events)-1].to
}

// tolerates reports whether a failover explains the anomaly a. Redis can replay a record before it
// has replicated it. After a failover, the record is then missing until its instance writes it
// again, or for good if that instance exits.
func (h *history) tolerates(a anomaly) bool {
	if !h.replaysEarly || a != forgotten && a != contradictory || h.recordedInTime() {
		return false
	}
	// A lookup can replace a missing record before its instance has written it again.
	if a == contradictory || h.reconciles {
		return true
	}
	return slices.ContainsFunc(h.attempts, func(a attempt) bool { return h.forwarded(a) && exitedAfter(h.events, a) })
}

// recordedInTime reports whether the key was executed, and nothing prevented any of its responses
// from being recorded and replicated before delivery.
func (h *history) recordedInTime() bool {
	return len(h.executions) > 0 && !slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return h.forwarded(a) && !h.recordedBeforeDelivery(a)
	})
}
