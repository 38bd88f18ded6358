package pgstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/task"
)

// missingIndex is the advice for a table that lacks a partial index.
const missingIndex = "the PostgreSQL table lacks an index, so listing and counting unresolved keys reads far more rows than it needs. " +
	"The proxy adds the index if auto_migrate is on and its user owns the table; " +
	"otherwise, `idemproxy schema postgres` shows how to add it without blocking requests"

// The longest pause before an attempt to build the indexes doubles from the first value to the
// last.
const (
	firstBuildPause = time.Second
	lastBuildPause  = time.Hour
)

var (
	errOtherBuild = errors.New("another session is building an index")
	errBuildHurts = errors.New("the database stopped responding in time during the build")
)

// An indexer holds the state of indexLoop.
type indexer struct {
	needed  chan struct{}                  // signaled by Check
	failure atomic.Pointer[driver.Warning] // describes the latest attempt, if that failed
}

// indexLoop adds the partial indexes to a table in use, once Check has found that one is missing.
// It returns when they exist, when they can never be built, or when the store is closed.
func (s *Store) indexLoop() {
	select {
	case <-s.indexer.needed:
	case <-s.ctx.Done():
		return
	}

	// The pause is random, because the builds of two instances that start together would deadlock.
	for pause := firstBuildPause; task.Sleep(s.ctx, rand.N(pause)); pause = min(2*pause, lastBuildPause) {
		err := s.addIndexes()
		if err == nil {
			s.indexer.failure.Store(nil)
			return
		}
		if !errors.Is(err, errOtherBuild) {
			text := fmt.Sprintf("%s. Adding it failed: %v", missingIndex, err)
			s.indexer.failure.Store(&driver.Warning{Advisory: true, Text: text})
		}
		// insufficient_privilege, or feature_not_supported for a partitioned table
		if state := sqlState(err); state == "42501" || state == "0A000" {
			return
		}
	}
}

// addIndexes builds the partial indexes that are missing, or that an interrupted build left
// invalid.
func (s *Store) addIndexes() error {
	ctx, cancel := context.WithTimeout(s.ctx, s.timeout)
	defer cancel()
	var exists [len(s.sql.build)]bool
	var otherBuild bool
	if err := s.queryRow(ctx, s.sql.indexes, nil, &exists[0], &exists[1], &exists[2], &otherBuild); err != nil {
		return err
	}

	var commands []string
	for i, build := range s.sql.build {
		if !exists[i] {
			commands = append(commands, build...)
		}
	}
	switch {
	case len(commands) == 0:
		return nil
	case otherBuild:
		return errOtherBuild
	}

	// A build waits for all older transactions, such as a backup, so it must not use up one of the
	// pool's connections.
	pooled, err := s.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	conn := pooled.Hijack()
	defer conn.Close(s.ctx)
	return s.whileResponsive(func(ctx context.Context) error {
		for _, sql := range commands {
			if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
				return err
			}
		}
		return nil
	})
}

// whileResponsive calls build, and cancels its context if other queries stop getting replies. The
// build may hold the last connection that the server or a pooler allows.
func (s *Store) whileResponsive(build func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(s.ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for task.Sleep(ctx, s.timeout/8) {
			ping, cancel := context.WithTimeout(s.ctx, s.timeout/2)
			if err := s.pool.Ping(ping); err != nil {
				stop(errBuildHurts)
			}
			cancel()
		}
	})

	err := build(ctx)
	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
	}
	stop(nil)
	watching.Wait()
	return err
}
