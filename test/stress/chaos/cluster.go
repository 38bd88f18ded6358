package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// cluster is the topology of a Redis Cluster whose three masters have one replica each.
type cluster struct{ redisFailover }

func clusterSetups() []setup {
	var setups []setup
	for _, slots := range slices.Concat(slotRanges(), []string{"", "", ""}) {
		setups = append(setups, clusterNode(slots, haBacklog+"cluster-node-timeout 2000\n"))
	}
	return setups
}

// attachReplicas makes the last three nodes of a new Cluster replicas of the first three.
func attachReplicas(nodes []*server) error {
	for i, replica := range nodes[3:] {
		id, err := nodes[i].do("CLUSTER MYID")
		if err != nil {
			return err
		}
		// fails until the replica has met that master
		if err := replica.Await(func() error { return replica.expect(fmt.Sprint("CLUSTER REPLICATE ", id), "OK") }); err != nil {
			return err
		}
	}
	return nil
}

func (cluster) shard(nodes []*server, rng *rand.Rand) (shard, error) {
	i := rng.IntN(3)
	s := shard{master: nodes[i], replicas: []*server{nodes[i+3]}}
	if !s.master.isMaster() {
		s.master, s.replicas[0] = s.replicas[0], s.master
	}
	return s, s.replicas[0].follows(s.master)
}

func (t cluster) switchOver(s shard) error {
	return errors.Join(s.replicas[0].expect("CLUSTER FAILOVER", "OK"), t.takeOver(s))
}

// healthy returns nil if each master has its replica, and all nodes know that.
func (cluster) healthy(nodes []*server) error {
	for i, node := range nodes[:3] {
		if node.follows(nodes[i+3]) != nil {
			if err := nodes[i+3].follows(node); err != nil {
				return err
			}
		}
	}
	for _, node := range nodes {
		reply, err := node.do("CLUSTER NODES")
		if view := fmt.Sprint(reply); err != nil || strings.Count(view, "slave") != 3 || strings.Contains(view, "fail") {
			return errors.Join(err, fmt.Errorf("%s sees these nodes:\n%s", node.name, view))
		}
	}
	return clusterHealthy(nodes)
}
