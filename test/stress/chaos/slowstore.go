package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

const (
	// patientLease is the lease of the patient keys, whose clients retry until they get a final
	// result. The usual lease is too short to test rollbacks: it expires before an instance has
	// reconnected to a slow store.
	patientLease = 12 * time.Second
	// stallRecovery is how long lost or late data can occupy an instance's store connections.
	// PostgreSQL keeps a connection for 15 seconds after a timeout.
	stallRecovery = 20 * time.Second
	slowStoreName = "store: replies slower than the timeout"
)

// testsSlowStore reports whether a run has patient keys and the slow store fault. A store with
// several servers has neither, because its servers share their shims with the instances and would
// consider each other down.
func (s storage) testsSlowStore() bool {
	return len(s.setups) > 0 && !s.multiServer() && s.only == "" && !s.forgets
}

// slowStore returns a fault in which the store applies an instance's requests immediately, but
// every reply arrives after storeTimeout. One time in two, the fault outlasts patientLease.
func (n network) slowStore() fault {
	return fault{slowStoreName, n.effect, func(ctx context.Context, p *instance, rng *rand.Rand) error {
		s := n.shim(p, rng)
		s.impairment.Store(&impairment{oneIn: 1, replyDelay: storeTimeout + storeTimeout/10})
		wait(ctx, time.Duration(rng.IntN(2))*patientLease+lease+upTo(rng, lease))
		s.impairment.Store(&impairment{})
		return nil
	}}
}

// dropped reports whether a client was told to give up on a request that had never been forwarded,
// and the key later became free. Such an operation is lost silently, because no unknown outcome
// remains for an operator to resolve.
//
// Only patient keys are checked. Their routes hold unknown outcomes, their store keeps its data,
// and nothing resolves or expires them, so only a late rollback can free them.
func (h *history) dropped() bool {
	i := slices.IndexFunc(h.attempts, func(a attempt) bool { return a.code == "outcome_unknown" })
	if !h.patient || i < 0 {
		return false
	}
	told := h.attempts[i]
	forwarded := slices.ContainsFunc(h.received, func(e execution) bool { return e.at <= told.end })
	freed := slices.ContainsFunc(h.attempts, func(a attempt) bool { return a.begin > told.end && h.forwarded(a) })
	excused := slices.ContainsFunc(h.attempts, func(a attempt) bool {
		// The lease that expired was granted at least patientLease earlier.
		mayHaveClaimed := !a.unsent && a.begin <= told.end-int64(patientLease)
		return mayHaveClaimed && h.rollbackPrevented(a, told.end)
	})
	return freed && !forwarded && !excused
}

// rollbackPrevented reports whether a crash or a partition may have kept an attempt's instance from
// rolling back its claim by the time t. A pause of the instance or an outage of the store counts as
// a partition, but a slow store does not. Reconnecting takes time too, so partitions that add up to
// a quarter of the lease are enough.
func (h *history) rollbackPrevented(a attempt, t int64) bool {
	var partitioned time.Duration
	for _, e := range h.events {
		hit := e.effect == cutsOffAll || e.effect != noEffect && e.instance == a.instance
		if !hit || e.from > t || e.name == slowStoreName {
			continue
		}
		switch {
		case strings.HasSuffix(e.name, " lost"), strings.HasSuffix(e.name, " late"):
			if a.begin <= e.to+int64(stallRecovery) {
				return true
			}
		case e.to < a.begin:
		case e.effect == stopsInstance:
			return true
		default:
			partitioned += time.Duration(e.to - e.from)
		}
	}
	return partitioned >= patientLease/4
}
