package redisstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// confirm checks that Redis will not lose a change that was just written. Three kinds of changes
// need confirmation: a new claim, a record that completes a claim, and a new TTL for a record.
// Losing any other change cannot cause a duplicate execution.
func (s *Store) confirm(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) error {
	byHolder := expected.State == driver.Claimed && next.Token == ""
	switch {
	case isNewClaim(expected, next):
		return s.confirmClaim(ctx, id, expected, next.Version())
	case next.State == driver.Recorded && byHolder && s.waitReplicas > 0:
		// If replication fails, the record is not rolled back. The claim's holder retries the
		// write, which reaches the new master if there was a failover.
		return s.awaitReplicas(ctx, id, driver.Version{Token: expected.Token, State: driver.Recorded})
	case expected.State == driver.Recorded && next.State == driver.Free && next.TTL > 0 && s.waitReplicas > 0:
		return s.awaitReplicas(ctx, id, expected)
	}
	return nil
}

// confirmClaim checks that a new claim is stored on a safely configured master and on enough
// replicas. If either check fails, confirmClaim rolls back the claim and returns an error. The
// error wraps driver.ErrNotApplied if the rollback succeeded.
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
		// The claim replaced an entry with an unknown outcome. Restore that state, but keep the new
		// claim's token.
		rollback.State = driver.Unknown
	}
	if _, _, rollbackErr := s.Swap(ctx, id, claim, rollback); rollbackErr != nil {
		// Format rollbackErr with %v instead of %w. If the returned error wrapped ErrNotApplied,
		// callers would wrongly conclude that the claim was never written.
		return fmt.Errorf("%w; rolling back the claim failed: %v", err, rollbackErr)
	}
	return driver.NotApplied(fmt.Errorf("%w; the claim was rolled back", err))
}

// awaitReplicas waits up to half of the timeout for enough replicas to acknowledge an entry. WAIT
// covers only the writes made on its own connection, so the pipeline first performs a no-op write
// to the entry.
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
		return fmt.Errorf("the server rejected the WAIT command, which wait_replicas needs for every claim; allow the command or remove wait_replicas: %w", wait.Err())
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

// acquireWaitSlot waits for permission to send a WAIT command. At most half of the connections to a
// master may be blocked in WAIT, so that replays and renewals still work while the replicas are
// unreachable.
func (s *Store) acquireWaitSlot(ctx context.Context, master *redis.Options) (done func(), err error) {
	found, _ := s.waitSlots.LoadOrStore(master.Addr, make(chan struct{}, (master.PoolSize+1)/2))
	waiting := found.(chan struct{})
	select {
	case waiting <- struct{}{}:
		return func() { <-waiting }, nil
	case <-time.After(s.timeout / 2):
		return nil, errors.New("too many connections are waiting for replicas (limit: half of pool_size)")
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
