package redisstore

import (
	"context"
	"net"
	"strconv"

	"github.com/redis/go-redis/v9"
)

// A slotsHook answers go-redis's CLUSTER SHARDS with the topology from CLUSTER SLOTS. The server's
// own reply to SHARDS causes three problems:
//
//   - It includes masters without slots, such as a dead one that has been replaced. Every check and
//     listing would fail until that node is back or forgotten.
//   - go-redis then names no master for the slots of one that has failed, so Shard could not tell
//     which keys are affected.
//   - go-redis picks the plain ports, because it doesn't know that our dialer speaks TLS.
type slotsHook struct{ nopHook }

// ProcessHook implements redis.Hook.
func (slotsHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		shards, ok := cmd.(*redis.ClusterShardsCmd)
		if !ok {
			return next(ctx, cmd)
		}

		slots := redis.NewClusterSlotsCmd(ctx, "cluster", "slots")
		if err := next(ctx, slots); err != nil {
			return err
		}
		shards.SetVal(asShards(slots.Val()))
		return nil
	}
}

// asShards returns a shard for each range of slots. If an address lacks its host or its port,
// go-redis uses that of the node that it has asked.
func asShards(ranges []redis.ClusterSlot) []redis.ClusterShard {
	shards := make([]redis.ClusterShard, len(ranges))
	for i, r := range ranges {
		shards[i].Slots = []redis.SlotRange{{Start: int64(r.Start), End: int64(r.End)}}
		role := "master" // the first node
		for _, n := range r.Nodes {
			host, portText, _ := net.SplitHostPort(n.Addr)
			port, _ := strconv.ParseInt(portText, 10, 64)
			node := redis.Node{ID: n.ID, Endpoint: host, Port: port, Role: role, Health: "online"}
			shards[i].Nodes = append(shards[i].Nodes, node)
			role = "replica"
		}
	}
	return shards
}
