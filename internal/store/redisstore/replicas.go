package redisstore

import (
	"context"
	"errors"
	"fmt"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/entry"
)

// confirmClaim waits until enough replicas have a claim that was just made. If they don't it
// takes the claim back, and returns an error, which wraps dedup.ErrNotApplied if that succeeded.
func (s *Store) confirmClaim(ctx context.Context, id dedup.ID, seen, claim dedup.Version) error {
	err := s.awaitReplicas(ctx, id, claim)
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout/2)
	defer cancel()
	back := dedup.Entry{}
	if seen.State != dedup.Free {
		back.State = dedup.Unknown // as it was, though with this claim's token
	}
	if _, _, failed := s.Swap(ctx, id, claim, back); failed != nil {
		// %v: that this was not applied does not mean that the claim was not.
		return fmt.Errorf("%w; taking the claim back failed: %v", err, failed)
	}
	return entry.NotApplied(fmt.Errorf("%w; the claim was taken back", err))
}

// awaitReplicas waits until enough replicas have an entry, for half of the timeout at most: the
// rest is for taking a claim back. WAIT counts for what its own connection has written, so the
// entry is touched on that connection.
func (s *Store) awaitReplicas(ctx context.Context, id dedup.ID, written dedup.Version) error {
	client := s.client()
	master, _ := client.(*redis.Client)
	if cluster, is := client.(*redis.ClusterClient); is {
		var err error
		if master, err = cluster.MasterForKey(ctx, s.key(id)); err != nil {
			return err
		}
	}
	pipe := master.Pipeline()
	touch := pipe.Eval(ctx, luaTouch, []string{s.key(id)}, encodeVersion(written))
	wait := pipe.Do(ctx, "wait", s.waitReplicas, entry.Millis(s.timeout/2))
	_, err := pipe.Exec(ctx)
	if touch.Err() == nil && serverReply(wait.Err()) != "" {
		return fmt.Errorf("redis refuses WAIT, so with wait_replicas no request is executed: remove wait_replicas, or allow the command: %w", wait.Err())
	}
	if err != nil {
		return fmt.Errorf("wait for replicas: %w", err)
	}
	if touch.Val() != int64(1) {
		return errors.New("the entry was lost before a replica had it")
	}
	if n, _ := wait.Int(); n < s.waitReplicas {
		return fmt.Errorf("%d of %d replicas have the entry", n, s.waitReplicas)
	}
	return nil
}
