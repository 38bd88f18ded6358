package redisstore

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/entry"
)

// awaitReplicas waits until enough replicas have a claim that was just made. If they don't it
// takes the claim back, and returns an error, which wraps dedup.ErrNotApplied if the claim is
// certainly gone for good.
func (s *Store) awaitReplicas(ctx context.Context, id dedup.ID, seen dedup.Version, next dedup.Entry, args []any) error {
	n, err := s.replicasWith(ctx, id, args)
	if n >= s.waitReplicas {
		return nil
	}
	mayArrive := err != nil && !refused(err) // replicasWith sent the claim again, and got no reply
	if err == nil {
		err = fmt.Errorf("%d of %d replicas have the claim", n, s.waitReplicas)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout/2)
	defer cancel()
	back := dedup.Entry{}
	if seen.State != dedup.Free {
		back.State = dedup.Unknown // as it was, though with this claim's token
	}
	if _, _, failed := s.Swap(ctx, id, next.Version(), back); failed != nil {
		// %v: that this was not applied does not mean that the claim was not.
		return fmt.Errorf("%w; taking the claim back failed: %v", err, failed)
	}
	err = fmt.Errorf("%w; the claim was taken back", err)
	if mayArrive {
		return err
	}
	return entry.NotApplied(err)
}

// replicasWith returns how many replicas have a claim, after half of the timeout at most: the
// rest is for taking it back. WAIT counts for what its own connection has written, so the claim
// is made again on that connection.
func (s *Store) replicasWith(ctx context.Context, id dedup.ID, args []any) (int, error) {
	client := s.client()
	master, _ := client.(*redis.Client)
	if cluster, is := client.(*redis.ClusterClient); is {
		var err error
		if master, err = cluster.MasterForKey(ctx, s.key(id)); err != nil {
			return 0, err
		}
	}
	pipe := master.Pipeline()
	again := pipe.EvalSha(ctx, s.swap.sha, []string{s.key(id)}, args...)
	wait := pipe.Do(ctx, "wait", s.waitReplicas, entry.Millis(s.timeout/2))
	_, err := pipe.Exec(ctx)
	if again.Err() == nil && serverReply(wait.Err()) != "" {
		return 0, fmt.Errorf("redis refuses WAIT, so with wait_replicas no request is executed: remove wait_replicas, or allow the command: %w", wait.Err())
	}
	if err != nil {
		return 0, fmt.Errorf("wait for replicas: %w", err)
	}
	if again.Val() != int64(1) {
		return 0, fmt.Errorf("the claim was lost before a replica had it")
	}
	return wait.Int()
}
