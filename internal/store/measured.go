package store

import (
	"context"
	"errors"
	"strings"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
	"idemproxy/internal/store/pgstore"
)

// measured times and counts the calls of a store.
type measured struct {
	dedup.Store
	metrics *metrics.Metrics
}

// Measured returns a store that does what s does, and reports each call to m: the time it took
// and whether it failed. A call fails with every error but two, which say nothing of the store's
// health: dedup.ErrClosed, and the cancellation by whoever called. A deadline that passed is a
// failure.
func Measured(s dedup.Store, m *metrics.Metrics) dedup.Store {
	if e, ok := s.(encoded); ok {
		if pg, ok := e.Store.(*pgstore.Store); ok {
			pg.OnPurge(func(took time.Duration, err error) { m.StoreOperation(metrics.OpPurge, took, err != nil) })
		}
	}
	return measured{s, m}
}

// Swap implements dedup.Store.
func (s measured) Swap(ctx context.Context, id dedup.ID, seen dedup.Version, next dedup.Entry) (dedup.Entry, bool, error) {
	start := time.Now()
	found, swapped, err := s.Store.Swap(ctx, id, seen, next)
	op := operation(id, next)
	s.report(op, start, err)
	if swapped && op == metrics.OpComplete && next.State == dedup.Recorded {
		s.metrics.RecordSize(len(next.Data))
	}
	return found, swapped, err
}

// operation is what a Swap is for.
func operation(id dedup.ID, next dedup.Entry) string {
	switch {
	case strings.HasPrefix(string(id), ".probe."):
		return metrics.OpProbe
	case strings.HasPrefix(string(id), "."):
		return metrics.OpShared
	case next.State == dedup.Claimed:
		return metrics.OpClaim
	case next.State != dedup.Free:
		return metrics.OpComplete
	case next.Lease > 0, next.TTL > 0:
		return metrics.OpRenew
	default:
		return metrics.OpRelease
	}
}

// Get implements dedup.Store.
func (s measured) Get(ctx context.Context, id dedup.ID) (dedup.Entry, error) {
	start := time.Now()
	e, err := s.Store.Get(ctx, id)
	s.report(metrics.OpGet, start, err)
	return e, err
}

// List implements dedup.Store.
func (s measured) List(ctx context.Context, only dedup.State, cursor string, limit int) ([]dedup.Entry, string, error) {
	start := time.Now()
	entries, next, err := s.Store.List(ctx, only, cursor, limit)
	s.report(metrics.OpList, start, err)
	return entries, next, err
}

// Check implements dedup.Checker.
func (s measured) Check(ctx context.Context) ([]string, error) { return check(ctx, s.Store) }

func (s measured) report(op string, start time.Time, err error) {
	failed := err != nil && !errors.Is(err, dedup.ErrClosed) && !errors.Is(err, context.Canceled)
	s.metrics.StoreOperation(op, time.Since(start), failed)
}

// check asks a store that knows its server.
func check(ctx context.Context, s dedup.Store) ([]string, error) {
	if checker, ok := s.(dedup.Checker); ok {
		return checker.Check(ctx)
	}
	return nil, nil
}
