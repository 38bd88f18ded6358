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

func (c *clients) settle(ctx context.Context, key int, events []event, deadline time.Time) {
	for n := 1; ctx.Err() == nil; n++ {
		a := c.send(attempt{key: key, replica: key % len(c.replicas)}, 2*responseTimeout)
		h := history{attempts: c.attempts[key], events: events}
		if a.delivered() || a.refused() && h.mayBeUnknown() && !h.mustBeRecorded() {
			return
		}
		if time.Now().After(deadline) && (a.refused() || n >= settleAttempts) {
			return
		}
		wait(ctx, max(a.retryAfter, time.Duration(n)*50*time.Millisecond))
	}
}
