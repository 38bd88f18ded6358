package main

import (
	"errors"
	"fmt"
	"slices"
)

// checkReconciling is the variant of history.check for a key on a reconciling route. Its record may
// differ from the original response. A key that no lookup can find remains unknown, which is not an
// anomaly. Porcupine does not check these keys. They are contradictory if a retry is rejected as in
// progress or unknown after a response was recorded.
func (h *history) checkReconciling() (found [anomalyCount]bool) {
	// Forwarding after an unknown outcome counts even if the first request happened not to run.
	found[executedTwice] = len(h.executions) > 1 || h.forwardedAfterUnknown()
	found[stuck] = !h.last().final()
	found[forgotten] = h.last().code == "response_not_stored" && h.forgotten()
	reconciledLast := h.reconciledLast()
	for _, a := range h.attempts {
		found[changed] = found[changed] || !h.justified(a)
		recorded := h.showsRecord(a)
		for _, b := range h.attempts {
			later := recorded && a.end < b.begin
			// Only a response that was not recorded may differ from a reconciled one.
			if a.delivered() && b.delivered() && (later || recorded && h.showsRecord(b) || !a.reconciled && !b.reconciled) {
				kind := changed
				switch {
				case reconciledLast && a.reconciled != b.reconciled:
					kind = forgotten // the record was lost, and a lookup replaced it
				case !a.reconciled && b.reconciled && cutOff(h.events, b):
					kind = contradictory // the lookup's instance read an older state of the key
				}
				found[kind] = found[kind] || !sameResponse(a, b)
			}
			found[contradictory] = found[contradictory] || later && b.step() == stepRejected
		}
	}
	return found
}

// reconciledLast reports whether all responses that were not reconciled agree, and clients had
// read them all before any attempt that got a reconciled response began.
func (h *history) reconciledLast() bool {
	for _, a := range h.attempts {
		if !a.delivered() || a.reconciled {
			continue
		}
		for _, b := range h.attempts {
			if b.delivered() && (b.reconciled && a.end >= b.begin || !b.reconciled && !sameResponse(a, b)) {
				return false
			}
		}
	}
	return true
}

func sameResponse(a, b attempt) bool { return a.digest == b.digest && a.header == b.header }

// showsRecord reports whether an attempt's response must be the key's record. Like an original
// response, a recovered one is delivered even if the store fails to record it.
func (h *history) showsRecord(a attempt) bool {
	if a.reconciled {
		return h.undisturbed(a)
	}
	return a.replay || h.recordedBeforeDelivery(a)
}

// justified reports whether an attempt got an expected error, or a response that belongs to an
// execution of its own operation.
func (h *history) justified(a attempt) bool {
	if !a.delivered() {
		return a.status == 0 || h.unavailable(a) || a.step() != stepUnexpected
	}
	want := a.digest
	if a.reconciled {
		want = a.item.Execution
	}
	return !a.otherBody && (a.replay || !a.reconciled) &&
		slices.ContainsFunc(h.executions, func(e execution) bool { return e.digest == want })
}

// A reconciliation counts the keys on reconciling routes by their final state.
type reconciliation struct {
	keys      int
	recovered int // a lookup found the item, which became the record
	absent    int // still unknown, and never executed
	missed    int // still unknown, although executed
}

func (r *reconciliation) add(h *history) {
	unknown := h.last().code == "outcome_unknown"
	r.keys++
	count(&r.recovered, h.last().reconciled)
	count(&r.absent, unknown && len(h.executions) == 0)
	// a lookup that finds several items is inconclusive
	count(&r.missed, unknown && len(h.executions) == 1)
}

func (r *reconciliation) String() string {
	return fmt.Sprintf("%d reconciling keys: %d recovered, %d unknown and not executed, %d unknown although executed", r.keys, r.recovered, r.absent, r.missed)
}

// err fails a run that reconciled too few keys. Each requirement applies only to a sample that is
// large enough for it.
func (r *reconciliation) err() error {
	switch {
	case r.keys >= 1000 && r.recovered == 0:
		return errors.New("no response was recovered by a lookup")
	case r.keys >= 10_000 && r.missed*1000 > r.keys:
		return fmt.Errorf("%d of %d reconciling keys were executed but not recovered, which is more than 0.1%%", r.missed, r.keys)
	default:
		return nil
	}
}
