package main

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// convergeTimeout is how long a key may take to reach a final state after the faults have
	// ended. It must exceed the response timeout, the lease, and the interval between attempts to
	// roll back a claim.
	convergeTimeout = time.Minute
	// convergeAttempts is the number of attempts allowed after convergeTimeout has elapsed. The
	// extra attempts are needed because a key's first execution may have just started.
	convergeAttempts = 20
	convergeClients  = 64
)

// convergeAll retries every key, hop by hop, until the key reaches a final state or convergeTimeout
// elapses.
func (c *clients) convergeAll(ctx context.Context, events []event) {
	deadline := time.Now().Add(convergeTimeout)
	var all errgroup.Group
	all.SetLimit(convergeClients)
	for key := range c.attempts {
		all.Go(func() error {
			if c.operation(key).reconcile {
				c.convergeReconciling(ctx, key)
				return nil
			}
			for hop := range c.operation(key).redirects + 1 {
				if !c.converge(ctx, key, hop, events, deadline).redirected() {
					break
				}
			}
			return nil
		})
	}
	_ = all.Wait()
}

// converge retries one hop until the response is a replay or a permanent rejection, and returns the
// last attempt. Once the deadline has passed, it tries at most convergeAttempts more times. Because
// converge cannot see the upstream's log, the checker may still find an anomaly later.
func (c *clients) converge(ctx context.Context, key, hop int, events []event, deadline time.Time) (a attempt) {
	expires := c.operation(key).fingerprint
	for overdue := 0; ctx.Err() == nil && overdue < convergeAttempts; {
		if time.Now().After(deadline) {
			overdue++
		}
		a = c.send(attempt{key: key, hop: hop, instance: key % len(c.instances)}, 2*responseTimeout)
		h := history{attempts: c.attempts[key], events: events}.hops()[hop]
		switch {
		case a.replay, a.code == "response_not_stored", a.code == "key_reuse":
			return a
		case a.rejected() && (overdue > 0 || h.mayBeUnknown() && (expires || !h.mustBeRecorded())):
			return a
		case !a.delivered():
			wait(ctx, max(a.retryAfter, 200*time.Millisecond))
		}
	}
	return a
}
