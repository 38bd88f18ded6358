package main

import (
	"errors"
	"slices"
	"strings"
)

// mishandled reports whether the proxy broke a rule that concerns a single client request. These
// rules limit the proxy's own retry, and they hold even if the store loses data.
//
// In redis-flushed-reconcile, keys vanish while the proxy waits to retry, so a client's retry may
// execute a key again. The upstream logs which client request each execution belongs to, so the
// checker can still tell if the proxy's own retry claims the free key.
func (h *history) mishandled() bool {
	maxSends := 1
	if h.resends {
		maxSends = 2
	}
	return slices.ContainsFunc(h.attempts, func(a attempt) bool {
		sends := slices.DeleteFunc(slices.Clone(h.received), func(e execution) bool { return e.attempt != a.number })
		// The upstream's own 404 or 429 may be passed on, unless it answers the proxy's retry.
		passedOn := len(sends) == 1 && a.code == "" && errorStatus(sends[0].stage) == a.status
		// Without resends, only a key's first attempt is sent, so this answer can only be that of
		// the proxy's retry.
		retryRejected := h.reconciles && a.code == "outcome_unknown"
		wrongAnswer := retryRejected || a.impliesNotExecuted() && !passedOn
		return len(sends) > maxSends || len(sends) > 0 && wrongAnswer
	})
}

// impliesNotExecuted reports whether the client got a response that is neither a result nor a sign
// that the request may have been executed.
func (a attempt) impliesNotExecuted() bool {
	return a.status != 0 && !a.delivered() && !a.unknown() && !a.rejected()
}

// ownRetries counts the requests that the proxy recovered by its own retry. Clients cannot see such
// a retry, so the number comes from the instances' logs.
func (r *run) ownRetries() (n int) {
	for _, p := range r.instances {
		n += strings.Count(p.log().String(), `"recovered":`)
	}
	return n
}

// ownRetryErr fails a run with reconciling or resending routes in which the proxy's own retry never
// succeeded.
func (v *result) ownRetryErr() error {
	// up to 3% of the keys are recovered, but under 0.5% on an overloaded machine
	const enoughKeys = 5000
	if v.reconciliation.keys+v.resending.keys >= enoughKeys && v.ownRetries == 0 {
		return errors.New("the proxy's own retry recovered no request")
	}
	return nil
}
