package main

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// settleTime is how long a key may be refused after the faults have ended. It has to be longer than
	// the response timeout, the lease, and the pause between two withdrawals of a claim.
	settleTime = time.Minute
	// settleAttempts is how many attempts a key has even after that: it may be executed only now.
	settleAttempts = 20
	settleClients  = 64
)

// settleAll retries every key, hop by hop, until it reaches a final state or times out.
func (c *clients) settleAll(ctx context.Context, events []event) {
	deadline := time.Now().Add(settleTime)
	var all errgroup.Group
	all.SetLimit(settleClients)
	for key := range c.attempts {
		all.Go(func() error {
			for hop := range c.operation(key).redirects + 1 {
				if !c.settle(ctx, key, hop, events, deadline).redirected() {
					break
				}
			}
			return nil
		})
	}
	_ = all.Wait()
}

// settle retries a hop until it gets a replay or a permanent rejection, and returns the last attempt.
// It does not know the executions, so the checker may still object.
func (c *clients) settle(ctx context.Context, key, hop int, events []event, deadline time.Time) (a attempt) {
	expires := c.operation(key).fingerprint
	for overdue := 0; ctx.Err() == nil && overdue < settleAttempts; {
		if time.Now().After(deadline) {
			overdue++
		}
		a = c.send(attempt{key: key, hop: hop, replica: key % len(c.replicas)}, 2*responseTimeout)
		h := history{attempts: c.attempts[key], events: events}.hops()[hop]
		switch {
		case a.replay, a.code == "response_not_stored", a.code == "key_reuse":
			return a
		case a.refused() && (overdue > 0 || h.mayBeUnknown() && (expires || !h.mustBeRecorded())):
			return a
		case !a.delivered():
			wait(ctx, max(a.retryAfter, 200*time.Millisecond))
		}
	}
	return a
}
