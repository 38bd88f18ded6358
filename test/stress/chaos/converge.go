package main

import (
	"context"
	"slices"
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
	// lookupRounds is how often a reconciling key is retried while it remains unknown. One lookup
	// in seven fails, so an executed key is missed about once in 100,000 times.
	lookupRounds = 6
)

// convergeAll retries every key, hop by hop, until the key reaches a final state or convergeTimeout
// elapses.
func (c *clients) convergeAll(ctx context.Context, events []event) {
	deadline := time.Now().Add(convergeTimeout)
	keys := make([]int, len(c.attempts))
	for key := range keys {
		keys[key] = key
	}
	for round := 0; round < lookupRounds && len(keys) > 0; round++ {
		if round > 0 {
			wait(ctx, maxLag)
		}
		var all errgroup.Group
		all.SetLimit(convergeClients)
		for _, key := range keys {
			all.Go(func() error {
				c.convergeKey(ctx, key, events, deadline)
				return nil
			})
		}
		_ = all.Wait()
		keys = slices.DeleteFunc(keys, func(key int) bool {
			h := history{attempts: c.attempts[key]}
			return ctx.Err() != nil || !c.operation(key).reconcile || !h.last().shouldRetry
		})
	}
}

func (c *clients) convergeKey(ctx context.Context, key int, events []event, deadline time.Time) {
	op := c.operation(key)
	if op.resend {
		c.convergeResending(ctx, key, deadline)
		return
	}
	for hop := range op.redirects + 1 {
		if !c.converge(ctx, key, hop, events, deadline).redirected() {
			break
		}
	}
}

// convergeDelay returns how long to wait before the next attempt. It shortens a long Retry-After.
func (a attempt) convergeDelay() time.Duration {
	return min(max(a.retryAfter, 200*time.Millisecond), lease)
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
			wait(ctx, a.convergeDelay())
		}
	}
	return a
}
