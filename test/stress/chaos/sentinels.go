package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
)

// sentinels is the topology of three Redis servers, followed by three Sentinels.
type sentinels struct{ redisFailover }

// haBacklog lets a replica that was away catch up without a full resynchronization.
const haBacklog = "repl-backlog-size 16mb\n"

func sentinelSetups() []setup {
	data := func(s, first *server) error {
		settings := durable + haBacklog
		if s != first {
			settings += "replicaof 127.0.0.1 " + port(first.addr) + "\n"
		}
		return redis(settings, "0")(s, first)
	}
	return []setup{data, data, data, sentinel(2), sentinel(2), sentinel(2)}
}

func (sentinels) shard(servers []*server, rng *rand.Rand) (shard, error) {
	data := shuffled(servers[:3], rng)
	i := slices.IndexFunc(data, (*server).isMaster)
	if i < 0 {
		return shard{}, errors.New("no server is a master")
	}
	s := shard{master: data[i], sentinels: shuffled(servers[3:], rng)}
	s.replicas = slices.Delete(data, i, i+1)
	return s, nil
}

func (t sentinels) switchOver(s shard) error {
	// A Sentinel rejects the command until it has recent news of a replica.
	sentinel := s.sentinels[0]
	if err := sentinel.Await(func() error { return sentinel.expect("SENTINEL FAILOVER chaos", "OK") }); err != nil {
		return err
	}
	return t.takeOver(s)
}

// healthy returns nil if both replicas follow the master, and all Sentinels know every server and
// agree on the master.
func (t sentinels) healthy(servers []*server) error {
	s, err := t.shard(servers, rand.New(rand.NewPCG(0, 0)))
	if err != nil {
		return err
	}
	for _, replica := range s.replicas {
		if err := replica.follows(s.master); err != nil {
			return err
		}
	}
	for _, sentinel := range s.sentinels {
		if err := sentinel.expect("INFO sentinel", fmt.Sprintf("status=ok,address=%s,slaves=2,sentinels=3", s.master.addr)); err != nil {
			return err
		}
		if flags, err := sentinel.do("SENTINEL MASTER chaos"); err != nil || !slices.Contains(flags.([]any), "master") {
			return errors.Join(err, fmt.Errorf("%s doubts the master, or is still replacing it", sentinel.name))
		}
	}
	return nil
}
