package redisstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// confirm checks that Redis will keep a new claim, the record that completes a claim, or a record's
// new TTL. Other changes need no confirmation, because losing them cannot cause a duplicate execution.
func (s *Store) confirm(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) error {
	byHolder := expected.State == driver.Claimed && next.Token == ""
	switch {
	case isNewClaim(expected, next):
		return s.confirmClaim(ctx, id, expected, next.Version())
	case next.State == driver.Recorded && byHolder && s.waitReplicas > 0:
		// On error the record is not rolled back. The holder retries, on the new master after a
		// failover.
		return s.awaitReplicas(ctx, id, driver.Version{Token: expected.Token, State: driver.Recorded})
	case expected.State == driver.Recorded && next.State == driver.Free && next.TTL > 0 && s.waitReplicas > 0:
		return s.awaitReplicas(ctx, id, expected)
	}
	return nil
}

// confirmClaim checks that a new claim is on a safe master and on enough replicas. Otherwise it
// rolls the claim back and returns an error, which wraps driver.ErrNotApplied if the rollback succeeded.
func (s *Store) confirmClaim(ctx context.Context, id driver.ID, expected, claim driver.Version) error {
	err := s.verifyMaster(ctx, id)
	if err == nil && s.waitReplicas > 0 {
		err = s.awaitReplicas(ctx, id, claim)
	}
	if err == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout/2)
	defer cancel()
	rollback := driver.Entry{}
	if expected.State != driver.Free {
		rollback.State = driver.Unknown // restore the previous state, but keep this claim's token
	}
	if _, _, rollbackErr := s.Swap(ctx, id, claim, rollback); rollbackErr != nil {
		// Use %v, because an ErrNotApplied from the rollback must not be attributed to the claim.
		return fmt.Errorf("%w; rolling back the claim failed: %v", err, rollbackErr)
	}
	return driver.NotApplied(fmt.Errorf("%w; the claim was rolled back", err))
}

// awaitReplicas waits up to half of the timeout for enough replicas to acknowledge an entry. WAIT
// covers only the writes of its own connection, so the entry is first touched in the same pipeline.
func (s *Store) awaitReplicas(ctx context.Context, id driver.ID, written driver.Version) error {
	_, master, err := s.masterOf(ctx, id)
	if err != nil {
		return err
	}
	done, err := s.acquireWaitSlot(ctx, master.Options())
	if err != nil {
		return fmt.Errorf("wait for replicas: %w", err)
	}
	defer done()
	pipe := master.Pipeline()
	touch := pipe.Eval(ctx, luaTouch, []string{s.key(id)}, encodeVersion(written))
	wait := pipe.Do(ctx, "wait", s.waitReplicas, driver.Millis(s.timeout/2))
	_, err = pipe.Exec(ctx)
	if touch.Err() == nil && serverReply(wait.Err()) != "" {
		return fmt.Errorf("redis rejected the WAIT command, which wait_replicas needs for every claim: allow the command or remove wait_replicas: %w", wait.Err())
	}
	if err != nil {
		return fmt.Errorf("wait for replicas: %w", err)
	}
	if touch.Val() != int64(1) {
		return errors.New("the entry was lost before it was replicated")
	}
	if n, _ := wait.Int(); n < s.waitReplicas {
		return fmt.Errorf("only %d of %d replicas acknowledged the entry", n, s.waitReplicas)
	}
	return nil
}

// acquireWaitSlot limits WAIT commands to half of a master's connections, so that replays and
// renewals still work while its replicas are unreachable.
func (s *Store) acquireWaitSlot(ctx context.Context, master *redis.Options) (done func(), err error) {
	found, _ := s.waitSlots.LoadOrStore(master.Addr, make(chan struct{}, (master.PoolSize+1)/2))
	waiting := found.(chan struct{})
	select {
	case waiting <- struct{}{}:
		return func() { <-waiting }, nil
	case <-time.After(s.timeout / 2):
		return nil, errors.New("half of the connections (pool_size) are already waiting for replicas")
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
