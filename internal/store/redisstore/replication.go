package redisstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"idemproxy/internal/store/driver"
)

// With wait_replicas, Swap reports a change only after that many replicas have it. Until then, the
// caller gets an error and retries, which repeats the change on the new master if there was a
// failover. For the default, which continues without a replica that is lost, see semisync.go.

// mustReplicate reports whether a Swap waits for replicas: it claims, records, or removes an
// operation's entry, or it writes a marker.
//
// Renewals and unknown outcomes don't wait, because losing them leaves a claim that becomes an
// unknown outcome anyway. Neither do reads, or changes to other internal entries. Replays and
// running requests therefore keep working while the replicas are unreachable.
func mustReplicate(id driver.ID, expected driver.Version, next driver.Entry) bool {
	if !driver.IsListed(id) {
		return isMarker(id)
	}
	return isNewClaim(expected, next) || next.IsDelete() || writtenVersion(expected, next).State == driver.Recorded
}

func isMarker(id driver.ID) bool { return strings.HasPrefix(string(id), driver.MarkerPrefix) }

// isRelease reports whether a Swap frees a claim's key.
//
// Even the conflict that ends a release must be replicated. A retry may have claimed the key after
// an earlier, unconfirmed attempt to release it. If a failover lost both changes after the holder
// had given up, the released claim would be back for good.
func isRelease(expected driver.Version, next driver.Entry) bool {
	return expected.State == driver.Claimed && next.IsDelete()
}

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
func (s *Store) confirm(
	ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry, began time.Time,
) error {
	if isNewClaim(expected, next) {
		return s.confirmClaim(ctx, id, expected, next, began)
	}
	if s.waitReplicas == 0 || !mustReplicate(id, expected, next) {
		return nil
	}
	err := s.confirmChange(ctx, id, expected, next)
	if err != nil && isMarker(id) {
		return fmt.Errorf("%w: %w", driver.ErrNotReplicated, err)
	}
	return err
}

// confirmClaim checks that a new claim is stored on a safely configured master and on enough
// replicas. If either check fails, confirmClaim rolls back the claim and returns an error. The
// error wraps driver.ErrNotApplied only if the claim can't come back.
func (s *Store) confirmClaim(
	ctx context.Context, id driver.ID, expected driver.Version, claim driver.Entry, began time.Time,
) error {
	err := s.verifyMaster(ctx, id, began)
	if claim.BestEffort && errors.Is(err, driver.ErrUnsafe) {
		err = nil
	}
	if err == nil && s.waitReplicas > 0 {
		err = s.confirmChange(ctx, id, expected, claim)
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
	swap, rollbackErr := s.newSwap(id, writtenVersion(expected, claim), rollback)
	if rollbackErr == nil {
		_, rollbackErr = s.run(ctx, swap)
	}

	hasReplicas := s.waitReplicas > 0 || s.replicasOf(id).Awaited() > 0
	switch {
	case rollbackErr != nil:
		// Format rollbackErr with %v instead of %w. If the returned error wrapped ErrNotApplied,
		// callers would wrongly conclude that the claim was never written.
		return fmt.Errorf("%w; rolling back the claim failed: %v", err, rollbackErr)
	case hasReplicas && rollback.IsDelete():
		// A replica may have the claim but not the rollback, so the caller must repeat the
		// rollback.
		return fmt.Errorf("%w; the claim was rolled back on the master", err)
	}
	return driver.NotApplied(fmt.Errorf("%w; the claim was rolled back", err))
}

var errChangeLost = errors.New("the change was lost before it was replicated")

// confirmChange checks that the replicas have the result of a Swap.
func (s *Store) confirmChange(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) error {
	version, err := s.replicatedVersion(ctx, id)
	if err == nil && !hasChange(version, expected, next) {
		return errChangeLost
	}
	return err
}

// replicatedVersion returns the encoded version of an entry once enough replicas have acknowledged
// it, waiting up to half of the timeout.
func (s *Store) replicatedVersion(ctx context.Context, id driver.ID) (version string, err error) {
	master, err := s.masterOf(ctx, id)
	if err != nil {
		return "", err
	}
	reply, err := s.askReplicas(ctx, id, s.waitReplicas)
	state := s.stateOf(master)
	state.replicated.Store(reply.replicas >= s.waitReplicas)
	if err != nil {
		return "", err
	}

	missing := int64(max(s.waitReplicas-reply.replicas, 0))
	if previous := state.missing.Swap(missing); previous != missing {
		s.reportReplicas()
	}
	switch {
	case reply.refusal != nil:
		return "", fmt.Errorf("the server rejected the WAIT command, which wait_replicas needs for every claim; allow the command or remove wait_replicas: %w", reply.refusal)
	case reply.replicas < s.waitReplicas:
		return "", fmt.Errorf("only %d of %d replicas acknowledged the entry", reply.replicas, s.waitReplicas)
	}
	return reply.version, nil
}
