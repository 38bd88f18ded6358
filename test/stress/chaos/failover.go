package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"idemproxy/test/support/testenv"
)

const (
	// takeOverTime is how long a fault waits for a replica to be promoted. It doesn't insist,
	// because an election can fail, and a Sentinel that was starved of CPU time does nothing for 30
	// seconds. The report counts the failovers that did happen.
	takeOverTime = 10 * time.Second
	// calmTime is the least time between two faults of a store with replicas. Without it, most
	// keys would be rejected until the faults have ended, and a failover would have none to lose.
	calmTime        = 4 * time.Second
	partitionPrefix = "store partitioned: "
)

// A topology operates the servers of a highly available store.
type topology interface {
	// shard returns a master and its replicas.
	shard(servers []*server, rng *rand.Rand) (shard, error)
	// switchOver performs a planned failover.
	switchOver(s shard) error
	// takeOver gets a replica promoted while the master is down or cut off.
	takeOver(s shard) error
	// rejoin is called after takeOver, once the former master is reachable again or may be
	// restarted.
	rejoin(s shard) error
}

// A shard is a master with the servers that can replace it.
type shard struct {
	master    *server
	replicas  []*server // in random order
	sentinels []*server // in random order
}

// haFaults returns the faults of a highly available store: crashes, planned failovers, and
// partitions between the servers.
func (r *run) haFaults() []fault {
	onShard := func(name string, do func(context.Context, shard, *rand.Rand) error) fault {
		return fault{name, cutsOffAll, func(ctx context.Context, _ *instance, rng *rand.Rand) error {
			var s shard
			seed := rng.Uint64()
			err := r.servers[0].Await(func() (err error) {
				s, err = r.ha.shard(r.servers, rand.New(rand.NewPCG(seed, 0)))
				return err
			})
			if err != nil {
				return err
			}
			return do(ctx, s, rng)
		}}
	}

	faults := []fault{
		r.serverKilled(),
		onShard("store: master killed until replaced", func(_ context.Context, s shard, _ *rand.Rand) error {
			s.master.kill()
			return errors.Join(r.ha.takeOver(s), r.ha.rejoin(s))
		}),
		onShard("store: planned failover", func(_ context.Context, s shard, _ *rand.Rand) error {
			return r.ha.switchOver(s)
		}),
		onShard(partitionPrefix+"master cut off until replaced", func(ctx context.Context, s shard, rng *rand.Rand) error {
			return r.replaceCutOff(ctx, s, rng, s.master)
		}),
		// This partition often heals in the middle of an election.
		onShard(partitionPrefix+"master cut off briefly", func(ctx context.Context, s shard, rng *rand.Rand) error {
			return r.cutOffFor(ctx, s, rng, s.master)
		}),
		onShard(partitionPrefix+"replica cut off", func(ctx context.Context, s shard, rng *rand.Rand) error {
			return r.cutOffFor(ctx, s, rng, s.replicas[0])
		}),
	}
	if r.hasSentinel() {
		faults = append(faults, onShard(partitionPrefix+"master and one replica cut off", func(ctx context.Context, s shard, rng *rand.Rand) error {
			return r.replaceCutOff(ctx, s, rng, s.master, s.replicas[0])
		}))
	}
	return faults
}

// cutOffFor cuts a server off for one to five seconds.
func (r *run) cutOffFor(ctx context.Context, s shard, rng *rand.Rand, isolated *server) error {
	minority, majority := r.sides(s, rng, isolated)
	return r.partition(minority, majority, func() error {
		wait(ctx, time.Second+upTo(rng, 4*time.Second))
		return nil
	})
}

// replaceCutOff cuts off some servers, including the master, until the store has had two masters
// for a few seconds.
func (r *run) replaceCutOff(ctx context.Context, s shard, rng *rand.Rand, isolated ...*server) error {
	minority, majority := r.sides(s, rng, isolated...)
	err := r.partition(minority, majority, func() error {
		wait(ctx, lease) // a failover manager needs time to notice
		err := r.ha.takeOver(s)
		wait(ctx, 2*time.Second+upTo(rng, 4*time.Second))
		return err
	})
	return errors.Join(err, r.ha.rejoin(s))
}

// sides divides the processes for a partition. Half of the time, one Sentinel joins the isolated
// servers. Each instance is on either side, or reaches both.
func (r *run) sides(s shard, rng *rand.Rand, isolated ...*server) (minority, majority []*process) {
	if len(s.sentinels) > 0 && rng.IntN(2) == 0 {
		isolated = append(isolated, s.sentinels[0])
	}
	for _, server := range r.servers {
		if slices.Contains(isolated, server) {
			minority = append(minority, &server.process)
		} else {
			majority = append(majority, &server.process)
		}
	}
	for _, p := range r.instances {
		switch rng.IntN(3) {
		case 0:
			minority = append(minority, &p.process)
		case 1:
			majority = append(majority, &p.process)
		}
	}
	return minority, majority
}

// failovers returns how often the server has been promoted, according to its log.
func (s *server) failovers() (n int) {
	log := s.log().String()
	// by a Sentinel, in a Cluster, and in PostgreSQL
	for _, message := range []string{"MASTER MODE enabled", "Failover election won", "selected new timeline ID"} {
		n += strings.Count(log, message)
	}
	return n
}

// shuffled returns a copy of servers in random order.
func shuffled(servers []*server, rng *rand.Rand) []*server {
	servers = slices.Clone(servers)
	rng.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	return servers
}

// redisFailover has the methods of a topology that are the same for Sentinel and a Cluster, which
// both replace a master by themselves.
type redisFailover struct{}

func (redisFailover) takeOver(s shard) error {
	testenv.Poll(takeOverTime, func() bool { return slices.ContainsFunc(s.replicas, (*server).isMaster) })
	return nil
}

func (redisFailover) rejoin(s shard) error {
	if s.master.Running() {
		return nil
	}
	return s.master.start()
}
