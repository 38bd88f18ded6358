package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// A nemesis breaks things, and repairs them. It works on the replicas, the store and the upstream at the
// same time. Each of these has one fault after the other.
type nemesis struct {
	*run
	mu     sync.Mutex
	events []event
}

// An event is a fault that has happened. Times are in ns since 1970.
type event struct {
	fault
	replica  int
	from, to int64
}

// inject works until the context ends, and everything is repaired.
func (n *nemesis) inject(ctx context.Context) {
	var all sync.WaitGroup
	for i, faults := range [][]fault{n.replicaFaults(), n.storeFaults(), n.upstreamFaults()} {
		if len(faults) > 0 {
			all.Go(func() { n.injectEach(ctx, faults, rand.New(rand.NewPCG(n.seed, uint64(1_000_000+i)))) })
		}
	}
	all.Wait()
}

// injectEach injects all faults in a random order, again and again. So a short run has most kinds.
func (n *nemesis) injectEach(ctx context.Context, faults []fault, random *rand.Rand) {
	for {
		for _, i := range random.Perm(len(faults)) {
			if wait(ctx, upTo(random, 2*time.Second)); ctx.Err() != nil {
				return
			}
			e := event{fault: faults[i], replica: random.IntN(len(n.replicas)), from: time.Now().UnixNano()}
			if e.effect == endsReplica && len(n.replicas) > 1 {
				e.replica = 1 + random.IntN(len(n.replicas)-1) // the first one lives, so it has no excuse to forget
			}
			if err := e.do(ctx, n.replicas[e.replica], random); err != nil {
				n.fail(fmt.Errorf("%s: %w", e.name, err))
				return
			}
			e.to = time.Now().UnixNano()
			n.mu.Lock()
			n.events = append(n.events, e)
			n.mu.Unlock()
		}
	}
}

// count is how many faults have happened.
func (n *nemesis) count() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.events)
}

func upTo(random *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(d)))
}

// cutOff reports whether a fault may have kept the replica from the store during an attempt.
func cutOff(events []event, a attempt) bool {
	const recovery = int64(2 * storeTimeout) // operations still fail for so long after a fault
	return slices.ContainsFunc(events, func(e event) bool {
		hit := e.effect == cutsOffAll || e.effect == cutsOffReplica && e.replica == a.replica
		return hit && e.from <= a.end && a.begin <= e.to+recovery
	})
}

// endedAfter reports whether the replica of an attempt ended during it, or later.
func endedAfter(events []event, a attempt) bool {
	return slices.ContainsFunc(events, func(e event) bool {
		return e.effect == endsReplica && e.replica == a.replica && e.to >= a.begin
	})
}
