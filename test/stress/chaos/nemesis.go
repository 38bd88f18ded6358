package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
)

// A nemesis injects and repairs faults. It targets the instances, the store, and the upstream
// concurrently. Each of the three has at most one fault at a time.
type nemesis struct {
	*run
	mu     sync.Mutex
	events []event
}

// An event records an injected fault. Times are in Unix nanoseconds.
type event struct {
	fault
	instance int
	from, to int64
}

// inject injects faults until ctx is canceled and returns once all are repaired.
func (n *nemesis) inject(ctx context.Context) {
	var all sync.WaitGroup
	for i, faults := range [][]fault{n.instanceFaults(), n.storeFaults(), n.upstreamFaults()} {
		if len(faults) > 0 {
			all.Go(func() { n.injectEach(ctx, faults, rand.New(rand.NewPCG(n.seed, uint64(1_000_000+i)))) })
		}
	}
	all.Wait()
}

// injectEach injects the faults in random order, reshuffling after each pass, so that even a short
// run covers most kinds of faults.
func (n *nemesis) injectEach(ctx context.Context, faults []fault, rng *rand.Rand) {
	for {
		for _, i := range rng.Perm(len(faults)) {
			if wait(ctx, upTo(rng, 2*time.Second)); ctx.Err() != nil {
				return
			}
			instance := rng.IntN(len(n.instances))
			if faults[i].effect == stopsInstance && len(n.instances) > 1 {
				// instance 0 never exits, so it must never lose a response
				instance = 1 + rng.IntN(len(n.instances)-1)
			}
			if !n.apply(ctx, faults[i], instance, rng) {
				return
			}
		}
	}
}

// apply injects, repairs, and records one fault. If that fails, it fails the run and returns false.
func (n *nemesis) apply(ctx context.Context, f fault, instance int, rng *rand.Rand) bool {
	if (n.ha != nil || n.replaysEarly) && f.effect == cutsOffAll {
		wait(ctx, calmTime)
	}
	if n.excludesStarts(f) {
		n.starts.Lock()
		defer n.starts.Unlock()
		if f.effect == cutsOffAll {
			wait(ctx, startTime)
		}
	}
	if err := n.avoidGaps(ctx, f); ctx.Err() != nil {
		return false
	} else if err != nil {
		n.fail(fmt.Errorf("before %s: %w", f.name, err))
		return false
	}

	e := event{fault: f, instance: instance, from: time.Now().UnixNano()}
	if err := e.do(ctx, n.instances[instance], rng); err != nil {
		n.fail(fmt.Errorf("%s: %w", e.name, err))
		return false
	}
	e.to = time.Now().UnixNano()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.events = append(n.events, e)
	return true
}

// count returns the number of faults injected so far.
func (n *nemesis) count() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.events)
}

// hasInjected reports whether each of the faults has been injected and repaired at least once.
func (n *nemesis) hasInjected(faults []fault) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, f := range faults {
		if !slices.ContainsFunc(n.events, func(e event) bool { return e.name == f.name }) {
			return false
		}
	}
	return true
}

func upTo(rng *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(d)))
}

// cutOff reports whether a fault may have prevented an attempt's instance from reaching the store
// during the attempt.
func cutOff(events []event, a attempt) bool {
	return slices.ContainsFunc(events, func(e event) bool {
		recovery := 2 * storeTimeout // operations may keep failing for this long after a fault
		if strings.HasSuffix(e.name, " lost") || strings.HasSuffix(e.name, " late") {
			// A handshake that the fault stalled fails after connect_timeout, along with the calls
			// that are waiting then.
			recovery = 5*time.Second + storeTimeout
		}
		hit := e.effect == cutsOffAll || e.effect == cutsOffInstance && e.instance == a.instance
		return hit && e.from <= a.end && a.begin <= e.to+int64(recovery)
	})
}

// exitedAfter reports whether an attempt's instance exited during or after the attempt.
func exitedAfter(events []event, a attempt) bool {
	return slices.ContainsFunc(events, func(e event) bool {
		return e.effect == stopsInstance && e.instance == a.instance && e.to >= a.begin
	})
}
