package redisstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"idemproxy/internal/store/driver"
)

// With wait_replicas, Swap reports that an operation's entry was claimed, recorded, or removed only
// after the replicas have the change. Until then, the caller gets an error and retries, which
// repeats the change on the new master if there was a failover.
//
// Renewals and unknown outcomes don't wait, because losing them leaves a claim that becomes an
// unknown outcome anyway. Neither do reads, or changes to internal entries other than claims and
// markers. Replays and running requests therefore keep working while the replicas are unreachable.

// probeReplicas runs before a claim is written to a free ID. Unless the latest WAIT succeeded, it
// first checks that the replicas respond. Otherwise, each request during an outage of the replicas
// would leave a rollback that can't be confirmed. If the ID is taken, probeReplicas returns its
// entry without waiting.
func (s *Store) probeReplicas(ctx context.Context, id driver.ID) (driver.Entry, error) {
	master, err := s.masterOf(ctx, id)
	if err != nil || s.stateOf(master).replicated.Load() {
		return driver.Entry{}, err
	}
	found, err := s.Get(ctx, id)
	if err == nil && found.State == driver.Free {
		_, err = s.replicatedVersion(ctx, id)
	}
	return found, err
}

// confirm checks that Redis will not lose a change that was just written.
func (s *Store) confirm(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) error {
	written := writtenVersion(expected, next)
	switch {
	case isNewClaim(expected, next):
		return s.confirmClaim(ctx, id, expected, written)
	case s.waitReplicas > 0 && strings.HasPrefix(string(id), driver.MarkerPrefix):
		if err := s.confirmVersion(ctx, id, written); err != nil {
			return fmt.Errorf("%w: %w", driver.ErrNotReplicated, err)
		}
	case s.waitReplicas == 0 || !driver.IsListed(id):
		return nil
	case next.IsDelete():
		return s.confirmRemoval(ctx, id, expected)
	case written.State == driver.Recorded:
		return s.confirmVersion(ctx, id, written)
	}
	return nil
}

// confirmConflict checks that Redis will not lose the conflict that ended a release. A retry may
// have claimed the key after an earlier, unconfirmed attempt to release it. If a failover lost both
// changes after the holder had given up, the released claim would be back for good.
func (s *Store) confirmConflict(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) error {
	if expected.State != driver.Claimed || !next.IsDelete() {
		return nil
	}
	return s.confirm(ctx, id, expected, next)
}

// confirmClaim checks that a new claim is stored on a safely configured master and on enough
// replicas. If either check fails, confirmClaim rolls back the claim and returns an error. The
// error wraps driver.ErrNotApplied only if the claim can't come back.
func (s *Store) confirmClaim(ctx context.Context, id driver.ID, expected, claim driver.Version) error {
	err := s.verifyMaster(ctx, id)
	if err == nil && s.waitReplicas > 0 {
		err = s.confirmVersion(ctx, id, claim)
	}
	if err == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout.Duration/2)
	defer cancel()
	rollback := driver.Entry{}
	if expected.State != driver.Free {
		// The claim replaced an entry with an unknown outcome. Restore that state, but keep the new
		// claim's token.
		rollback.State = driver.Unknown
	}
	swap, rollbackErr := s.newSwap(id, claim, rollback)
	if rollbackErr == nil {
		_, rollbackErr = s.run(ctx, swap)
	}

	switch {
	case rollbackErr != nil:
		// Format rollbackErr with %v instead of %w. If the returned error wrapped ErrNotApplied,
		// callers would wrongly conclude that the claim was never written.
		return fmt.Errorf("%w; rolling back the claim failed: %v", err, rollbackErr)
	case s.waitReplicas > 0 && rollback.IsDelete():
		// A replica may have the claim but not the rollback, so the caller must repeat the
		// rollback.
		return fmt.Errorf("%w; the claim was rolled back on the master", err)
	}
	return driver.NotApplied(fmt.Errorf("%w; the claim was rolled back", err))
}

var errChangeLost = errors.New("the change was lost before it was replicated")

// confirmVersion checks that the replicas have the written version of an entry.
func (s *Store) confirmVersion(ctx context.Context, id driver.ID, written driver.Version) error {
	version, err := s.replicatedVersion(ctx, id)
	if err == nil && version != encodeVersion(written) {
		return errChangeLost
	}
	return err
}

// confirmRemoval checks that the replicas no longer have the removed version of an entry. Another
// request may have claimed the ID in the meantime.
func (s *Store) confirmRemoval(ctx context.Context, id driver.ID, removed driver.Version) error {
	version, err := s.replicatedVersion(ctx, id)
	if err != nil || version == "" {
		return err
	}
	expiredClaim := driver.Version{Token: removed.Token, State: driver.Claimed}
	isExpiredClaim := removed.State == driver.Unknown && version == encodeVersion(expiredClaim)
	if version == encodeVersion(removed) || isExpiredClaim {
		return errChangeLost
	}
	return nil
}

// replicatedVersion returns the encoded version of an entry once enough replicas have acknowledged
// it, waiting up to half of the timeout. WAIT covers only the writes made on its own connection, so
// the pipeline first performs a no-op write to the entry.
func (s *Store) replicatedVersion(ctx context.Context, id driver.ID) (version string, err error) {
	master, err := s.masterOf(ctx, id)
	if err != nil {
		return "", err
	}
	m := s.stateOf(master)
	select {
	case m.waits <- struct{}{}:
		defer func() { <-m.waits }()
	case <-time.After(s.timeout.Duration / 2):
		return "", errors.New("wait for replicas: too many connections are waiting for replicas (limit: half of pool_size)")
	case <-ctx.Done():
		return "", fmt.Errorf("wait for replicas: %w", ctx.Err())
	}

	pipe := master.Pipeline()
	touch := pipe.Eval(ctx, luaTouch, []string{s.key(id)})
	wait := pipe.Do(ctx, "wait", s.waitReplicas, driver.Millis(s.timeout.Duration/2))
	_, err = pipe.Exec(ctx)
	n, _ := wait.Int()
	m.replicated.Store(err == nil && n >= s.waitReplicas)
	switch {
	case touch.Err() == nil && serverReply(wait.Err()) != "":
		return "", fmt.Errorf("the server rejected the WAIT command, which wait_replicas needs for every claim; allow the command or remove wait_replicas: %w", wait.Err())
	case err != nil:
		return "", fmt.Errorf("wait for replicas: %w", err)
	case n < s.waitReplicas:
		return "", fmt.Errorf("only %d of %d replicas acknowledged the entry", n, s.waitReplicas)
	}
	return touch.Text()
}
