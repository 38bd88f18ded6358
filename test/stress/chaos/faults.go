package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// A fault breaks a component, waits, and then repairs the component. Its function receives a random
// instance, which some faults ignore.
type fault struct {
	name   string
	effect effect
	do     func(ctx context.Context, p *instance, rng *rand.Rand) error
}

// An effect describes how a fault can prevent a response from being recorded. The checker uses it
// to decide which missing records are acceptable.
type effect int

const (
	noEffect        effect = iota
	cutsOffInstance        // one instance can't reach the store
	cutsOffAll             // no instance can reach the store
	stopsInstance          // an instance exits
)

func (r *run) instanceFaults() []fault {
	faults := []fault{
		{"instance paused beyond the lease", cutsOffInstance, func(ctx context.Context, p *instance, rng *rand.Rand) error {
			p.pause(ctx, lease+upTo(rng, lease))
			return nil
		}},
		{"instance paused briefly", cutsOffInstance, func(ctx context.Context, p *instance, rng *rand.Rand) error {
			p.pause(ctx, upTo(rng, lease))
			return nil
		}},
		{"instance reloaded", noEffect, func(_ context.Context, p *instance, _ *rand.Rand) error {
			return p.reload()
		}},
	}
	if r.section == onFile {
		faults = append(faults, fault{"store full", cutsOffInstance, func(ctx context.Context, p *instance, rng *rand.Rand) error {
			return p.failWrites(ctx, upTo(rng, lease))
		}})
	}
	if r.noRestarts {
		return faults
	}
	return append(faults,
		fault{"instance killed", stopsInstance, func(ctx context.Context, p *instance, rng *rand.Rand) error {
			p.kill()
			wait(ctx, upTo(rng, lease))
			return p.start()
		}},
		fault{"instance drained", stopsInstance, func(_ context.Context, p *instance, _ *rand.Rand) error {
			return errors.Join(p.drain(), p.start())
		}})
}

func (r *run) storeFaults() []fault {
	if r.servers == nil {
		return nil
	}
	faults := r.serverFaults()
	if r.ha != nil {
		faults = r.haFaults()
	}

	faults = slices.DeleteFunc(faults, func(f fault) bool { return !strings.Contains(f.name, r.storeFault) })
	for i, f := range faults {
		faults[i].do = func(ctx context.Context, p *instance, rng *rand.Rand) error {
			return errors.Join(f.do(ctx, p, rng), r.awaitStore())
		}
	}
	return faults
}

// serverKilled returns a fault that crashes one of the store's servers, and soon restarts it.
func (r *run) serverKilled() fault {
	return fault{"store killed", cutsOffAll, func(ctx context.Context, _ *instance, rng *rand.Rand) error {
		s := r.servers[rng.IntN(len(r.servers))]
		s.kill()
		wait(ctx, upTo(rng, 2*lease))
		return s.start()
	}}
}

// serverFaults returns the faults of a store that is not highly available.
func (r *run) serverFaults() []fault {
	anyServer := func(rng *rand.Rand) *server { return r.servers[rng.IntN(len(r.servers))] }
	n := network{"store", cutsOffInstance, []int{1, 1, 3, 30}, func(p *instance, _ *rand.Rand) *shim { return p.store }}
	if r.multiServer() {
		n.effect, n.shim = cutsOffAll, func(_ *instance, rng *rand.Rand) *shim { return anyServer(rng).shim }
	}

	var faults []fault
	// Lost or late data can cut a master off from its replica, and a single Sentinel can't tell the
	// instances about such a partition.
	if !r.hasGaps() {
		faults = append(n.faults(),
			n.fault("requests delivered 25 s late", 500*time.Millisecond, func(*rand.Rand) impairment { return impairment{late: 25 * time.Second} }))
	}
	faults = append(faults,
		r.serverKilled(),
		fault{"store paused", cutsOffAll, func(ctx context.Context, _ *instance, rng *rand.Rand) error {
			anyServer(rng).pause(ctx, upTo(rng, 2*lease))
			return nil
		}},
		fault{"store full", cutsOffAll, func(ctx context.Context, _ *instance, rng *rand.Rand) error {
			s := anyServer(rng)
			for s.fill == nil {
				s = anyServer(rng)
			}
			return s.fill(ctx, upTo(rng, lease))
		}})
	if r.testsSlowStore() {
		faults = append(faults, n.slowStore())
	}
	if r.flushes {
		faults = append(faults, fault{"store flushed", cutsOffAll, func(_ context.Context, _ *instance, rng *rand.Rand) error {
			s := anyServer(rng)
			return s.Await(func() error { return s.expect("FLUSHALL", "OK") })
		}})
	}
	return append(faults, r.failoverFaults()...)
}

func (r *run) upstreamFaults() []fault {
	n := network{"upstream", noEffect, []int{10, 100}, func(p *instance, _ *rand.Rand) *shim { return p.upstream }}
	outage := func(name string, shortest, longest time.Duration) fault {
		return fault{name, noEffect, func(ctx context.Context, _ *instance, rng *rand.Rand) error {
			return r.restartUpstream(func() error {
				r.upstream.kill()
				wait(ctx, shortest+upTo(rng, longest-shortest))
				return nil
			})
		}}
	}
	return append(n.faults(),
		outage("upstream killed", 0, outageTimeout),
		// After four seconds, the proxy lets a new key through to test its probe.
		outage("upstream down beyond the outage timeout", outageTimeout, 5*time.Second),
		fault{"upstream drained", noEffect, func(context.Context, *instance, *rand.Rand) error {
			return r.restartUpstream(r.upstream.drain)
		}})
}

// restartUpstream stops the upstream by calling stopFn and then starts it again. In the meantime,
// direct connections are refused, and the gateway responds with 502.
func (r *run) restartUpstream(stopFn func() error) error {
	direct := slices.DeleteFunc(slices.Clone(r.instances), func(p *instance) bool { return !p.direct })
	for _, p := range direct {
		p.upstream.Refuse()
	}
	err := errors.Join(stopFn(), r.upstream.start())
	for _, p := range direct {
		err = errors.Join(err, p.upstream.Listen())
	}
	return err
}

// A network is the link between the instances and either the store or the upstream.
type network struct {
	to     string
	effect effect
	oneIn  []int // candidates for impairment.oneIn; each fault picks one at random
	shim   func(*instance, *rand.Rand) *shim
}

func (n network) faults() []fault {
	return []fault{
		{n.to + ": connections cut", n.effect, func(_ context.Context, p *instance, rng *rand.Rand) error {
			n.shim(p, rng).Cut()
			return nil
		}},
		n.fault("network slow", time.Second, func(rng *rand.Rand) impairment {
			return impairment{delay: upTo(rng, 300*time.Millisecond)}
		}),
		n.fault("requests lost", 500*time.Millisecond, func(*rand.Rand) impairment { return impairment{losesRequests: true} }),
		n.fault("replies lost", time.Second, func(*rand.Rand) impairment { return impairment{losesReplies: true} }),
		n.fault("requests delivered late", 500*time.Millisecond, func(rng *rand.Rand) impairment {
			return impairment{late: lease + upTo(rng, 2*lease)}
		}),
	}
}

// fault returns a fault that impairs the network for a random duration with a mean of d. The fault
// calls choose to pick the impairment.
func (n network) fault(name string, d time.Duration, choose func(*rand.Rand) impairment) fault {
	return fault{n.to + ": " + name, n.effect, func(ctx context.Context, p *instance, rng *rand.Rand) error {
		s, bad := n.shim(p, rng), choose(rng)
		bad.oneIn = n.oneIn[rng.IntN(len(n.oneIn))]
		s.impairment.Store(&bad)
		wait(ctx, d/2+upTo(rng, d))
		s.impairment.Store(&impairment{})
		return nil
	}}
}
