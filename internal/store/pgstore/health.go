package pgstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	purgedAtOnce = 500
	purgeTimeout = 10 * time.Second
	// wholePurge is how many purges begin where the last one ended, until one begins at the
	// oldest entry again, for what was locked. An old transaction anywhere in the database keeps
	// what was removed in the index, and each purge would walk over all of it.
	wholePurge = 10
)

// health is what Check reports.
type health struct {
	server atomic.Pointer[[]string] // warnings of the server, which is asked once there is a table

	mu     sync.Mutex
	purge  error // of the last purge, or nil
	since  time.Time
	report func(took time.Duration, err error)
}

// OnPurge makes the store report each removal of what has expired.
func (s *Store) OnPurge(report func(took time.Duration, err error)) {
	s.health.mu.Lock()
	defer s.health.mu.Unlock()
	s.health.report = report
}

// Check implements dedup.Checker. What it warns of is no error: a server that replicates both ways
// is safe while all replicas of the program use the same one.
func (s *Store) Check(ctx context.Context) ([]string, error) {
	h := &s.health
	warnings := h.server.Load()
	if warnings == nil {
		warnings = s.look(ctx)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.purge == nil {
		return *warnings, nil
	}
	// Each warning is logged once: this one is another every hour.
	hours := time.Since(h.since).Truncate(time.Hour)
	return append(slices.Clip(*warnings), fmt.Sprintf("expired entries are not removed from PostgreSQL, and its disk will fill up (for %v): %v", hours, h.purge)), nil
}

// look asks the server whether it keeps claims.
func (s *Store) look(ctx context.Context) *[]string {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	syncs, copied := true, false
	err := s.queryRow(ctx, s.sql.look, nil, &syncs, &copied)
	var warnings []string
	if !syncs {
		warnings = append(warnings, "PostgreSQL MAY LOSE CLAIMS when its machine crashes, and a lost claim is a double execution: its fsync is off, turn it on")
	}
	if copied {
		warnings = append(warnings, "PostgreSQL REPLICATES BOTH WAYS, and a key that reaches two servers at once is executed twice: let all replicas of idemproxy use the same server, or leave the table out of the replication")
	}
	if s.found.Load() && (err == nil || sqlState(err) != "" && !mayPass(err)) {
		s.health.server.Store(&warnings)
	}
	return &warnings
}

// purged notes how a purge went. A server that is away, or has no table yet, shows in requests.
func (h *health) purged(took time.Duration, err error) {
	if isMissing(err) || mayPass(err) || errors.As(err, new(*pgconn.ConnectError)) {
		err = nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.report != nil {
		h.report(took, err)
	}
	if err == nil || h.purge == nil {
		h.purge, h.since = err, time.Now()
	}
}

// purge removes what has expired now and then, until Close.
func (s *Store) purge(interval time.Duration) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var from time.Time
	for n := 1; ; n++ {
		select {
		case <-s.life.Done():
			return
		case <-ticker.C:
		}
		if n%wholePurge == 0 {
			from = time.Time{}
		}
		start := time.Now()
		var err error
		for removed := purgedAtOnce; err == nil && removed == purgedAtOnce; {
			ctx, cancel := context.WithTimeout(s.life, purgeTimeout)
			err = s.queryRow(ctx, s.sql.purge, []any{purgedAtOnce, from}, &removed, &from)
			cancel()
		}
		if s.life.Err() != nil {
			return
		}
		s.health.purged(time.Since(start), err)
	}
}
