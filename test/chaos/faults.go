package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"
)

// A fault breaks something, waits, and repairs it. It is given a replica, which it may ignore.
type fault struct {
	name   string
	effect effect
	do     func(ctx context.Context, p *replica, random *rand.Rand) error
}

// An effect says how a fault may keep a response from being recorded. The judge excuses that.
type effect int

const (
	noEffect       effect = iota
	cutsOffReplica        // from the store
	cutsOffAll
	endsReplica
)

func (r *run) replicaFaults() []fault {
	faults := []fault{
		{"replica paused for longer than its lease", cutsOffReplica, func(ctx context.Context, p *replica, random *rand.Rand) error {
			p.pause(ctx, lease+upTo(random, lease))
			return nil
		}},
		{"replica paused for a moment", cutsOffReplica, func(ctx context.Context, p *replica, random *rand.Rand) error {
			p.pause(ctx, upTo(random, lease))
			return nil
		}},
		{"replica reloaded", noEffect, func(_ context.Context, p *replica, _ *rand.Rand) error {
			return p.reload()
		}},
	}
	if r.section == onFile {
		faults = append(faults, fault{"store full", cutsOffReplica, func(ctx context.Context, p *replica, random *rand.Rand) error {
			return p.refuseWrites(ctx, upTo(random, lease))
		}})
	}
	if r.spared {
		return faults
	}
	return append(faults,
		fault{"replica killed", endsReplica, func(ctx context.Context, p *replica, random *rand.Rand) error {
			p.kill()
			wait(ctx, upTo(random, lease))
			return p.start()
		}},
		fault{"replica drained", endsReplica, func(_ context.Context, p *replica, _ *rand.Rand) error {
			return errors.Join(p.drain(), p.start())
		}})
}

func (r *run) storeFaults() []fault {
	if r.servers == nil {
		return nil
	}
	anyServer := func(random *rand.Rand) *server { return r.servers[random.IntN(len(r.servers))] }
	n := network{"store", cutsOffReplica, []int{1, 1, 3, 30}, func(p *replica, _ *rand.Rand) *shim { return p.store }}
	if len(r.servers) > 1 {
		n.effect, n.shim = cutsOffAll, func(_ *replica, random *rand.Rand) *shim { return anyServer(random).shim }
	}
	faults := append(n.faults(),
		n.fault("requests delivered 25 s late", 500*time.Millisecond, func(*rand.Rand) impairment { return impairment{late: 25 * time.Second} }),
		fault{"store killed", cutsOffAll, func(ctx context.Context, _ *replica, random *rand.Rand) error {
			s := anyServer(random)
			s.kill()
			wait(ctx, upTo(random, 2*lease))
			return s.start()
		}},
		fault{"store paused", cutsOffAll, func(ctx context.Context, _ *replica, random *rand.Rand) error {
			anyServer(random).pause(ctx, upTo(random, 2*lease))
			return nil
		}},
		fault{"store full", cutsOffAll, func(ctx context.Context, _ *replica, random *rand.Rand) error {
			s := anyServer(random)
			for s.fill == nil {
				s = anyServer(random)
			}
			return s.fill(ctx, upTo(random, lease))
		}})
	for i, f := range faults {
		faults[i].do = func(ctx context.Context, p *replica, random *rand.Rand) error {
			return errors.Join(f.do(ctx, p, random), r.awaitStore())
		}
	}
	return faults
}

func (r *run) upstreamFaults() []fault {
	n := network{"upstream", noEffect, []int{10, 100}, func(p *replica, _ *rand.Rand) *shim { return p.upstream }}
	return append(n.faults(),
		fault{"upstream killed", noEffect, func(ctx context.Context, _ *replica, random *rand.Rand) error {
			return r.restartUpstream(func() error {
				r.upstream.kill()
				wait(ctx, upTo(random, time.Second))
				return nil
			})
		}},
		fault{"upstream drained", noEffect, func(context.Context, *replica, *rand.Rand) error {
			return r.restartUpstream(r.upstream.drain)
		}})
}

// restartUpstream ends the upstream and starts it again. Meanwhile it refuses connections.
func (r *run) restartUpstream(end func() error) error {
	for _, p := range r.replicas {
		p.upstream.Refuse()
	}
	err := errors.Join(end(), r.upstream.start())
	for _, p := range r.replicas {
		err = errors.Join(err, p.upstream.Listen())
	}
	return err
}

// A network is the way to the store, or to the upstream.
type network struct {
	to     string
	effect effect
	oneIn  []int // each fault takes one of these for its impairment
	shim   func(*replica, *rand.Rand) *shim
}

func (n network) faults() []fault {
	return []fault{
		{n.to + ": connections cut", n.effect, func(_ context.Context, p *replica, random *rand.Rand) error {
			n.shim(p, random).Cut()
			return nil
		}},
		n.fault("network slow", time.Second, func(random *rand.Rand) impairment {
			return impairment{delay: upTo(random, 300*time.Millisecond)}
		}),
		n.fault("requests lost", 500*time.Millisecond, func(*rand.Rand) impairment { return impairment{losesRequests: true} }),
		n.fault("replies lost", time.Second, func(*rand.Rand) impairment { return impairment{losesReplies: true} }),
		n.fault("requests delivered late", 500*time.Millisecond, func(random *rand.Rand) impairment {
			return impairment{late: lease + upTo(random, 2*lease)}
		}),
	}
}

// fault impairs the network for about so long.
func (n network) fault(name string, d time.Duration, choose func(*rand.Rand) impairment) fault {
	return fault{n.to + ": " + name, n.effect, func(ctx context.Context, p *replica, random *rand.Rand) error {
		s, bad := n.shim(p, random), choose(random)
		bad.oneIn = n.oneIn[random.IntN(len(n.oneIn))]
		s.impairment.Store(&bad)
		wait(ctx, d/2+upTo(random, d))
		s.impairment.Store(&impairment{})
		return nil
	}}
}
