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

// settleAll asks for each key until it is settled, or its time is over.
func (c *clients) settleAll(ctx context.Context, events []event) {
	deadline := time.Now().Add(settleTime)
	var all errgroup.Group
	all.SetLimit(settleClients)
	for key := range c.attempts {
		all.Go(func() error {
			c.settle(ctx, key, events, deadline)
			return nil
		})
	}
	_ = all.Wait()
}

// settle asks until it gets a replay, or a refusal that will not change. It can't know the executions: the judge may still object.
func (c *clients) settle(ctx context.Context, key int, events []event, deadline time.Time) {
	for overdue := 0; ctx.Err() == nil && overdue < settleAttempts; {
		if time.Now().After(deadline) {
			overdue++
		}
		a := c.send(attempt{key: key, replica: key % len(c.replicas)}, 2*responseTimeout)
		h := history{attempts: c.attempts[key], events: events}
		switch {
		case a.replay, a.code == "response_not_stored", a.refused() && (overdue > 0 || h.mayBeUnknown() && !h.mustBeRecorded()):
			return
		case !a.delivered():
			wait(ctx, max(a.retryAfter, 200*time.Millisecond))
		}
	}
}
