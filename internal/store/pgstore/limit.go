package pgstore

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"idemproxy/internal/task"
)

// limitBackoff is how long calls share the open connections after the server has rejected another
// one.
const limitBackoff = time.Second

// A connectionLimit tracks whether the server has run out of connections.
type connectionLimit struct {
	reached atomic.Pointer[time.Time]
	report  atomic.Pointer[func(error)]
	turn    chan struct{} // semaphore that lets callers get an open connection in order
}

// OnConnectionLimit registers a function to call with the error whenever the server has no
// connection left. Calls then wait for one of the store's open connections, for up to half of the
// timeout.
func (s *Store) OnConnectionLimit(report func(error)) { s.limit.report.Store(&report) }

// note reports whether err means that PostgreSQL or PgBouncer has no connection left, and records
// that.
func (l *connectionLimit) note(err error) bool {
	if err == nil {
		return false
	}
	// too_many_connections
	if sqlState(err) != "53300" && !strings.Contains(err.Error(), "no more connections allowed") {
		return false
	}
	l.reached.Store(new(time.Now()))
	if report := l.report.Load(); report != nil {
		(*report)(err)
	}
	return true
}

func (l *connectionLimit) isRecent() bool {
	reached := l.reached.Load()
	return reached != nil && time.Since(*reached) < limitBackoff
}

func (s *Store) openConns() int {
	stat := s.pool.Stat()
	return int(stat.AcquiredConns() + stat.IdleConns())
}

// usableConns returns how many connections batches can expect to get.
func (s *Store) usableConns() int {
	if s.limit.isRecent() {
		return s.openConns()
	}
	return math.MaxInt
}

// acquireOpen waits for one of the open connections, and dials only if there is none. It has to
// poll, because the pool waits only when it is full.
func (s *Store) acquireOpen(ctx context.Context) (*pgxpool.Conn, error) {
	select {
	case s.limit.turn <- struct{}{}:
		defer func() { <-s.limit.turn }()
	case <-ctx.Done():
	}
	for ok := ctx.Err() == nil; ok; ok = task.Sleep(ctx, time.Millisecond) {
		if stat := s.pool.Stat(); stat.IdleConns() > 0 || stat.AcquiredConns() == 0 {
			if conn, err := s.pool.Acquire(ctx); !s.limit.note(err) || s.openConns() == 0 {
				return conn, err
			}
		}
	}
	return nil, fmt.Errorf("wait for an open connection, because the server has no more: %w", ctx.Err())
}
