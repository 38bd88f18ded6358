package pgstore

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// HoldConnections takes every connection of the pool until free is called.
func (s *Store) HoldConnections(t *testing.T) (free func()) {
	var held []*pgxpool.Conn
	for range s.pool.Config().MaxConns {
		conn, err := s.pool.Acquire(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, conn)
	}
	return func() {
		for _, conn := range held {
			conn.Release()
		}
	}
}

// Queued returns the number of calls that wait for a batch.
func (s *Store) Queued() int { return s.batcher.Len() }

// PreparedStatements returns the number of statements that are prepared on one of the connections.
func (s *Store) PreparedStatements(t *testing.T) (n int) {
	if err := s.pool.QueryRow(t.Context(), "SELECT count(*) FROM pg_prepared_statements").Scan(&n); err != nil {
		t.Fatal(err)
	}
	return n
}

// SetLinger sets how long a transaction may outlive its timeout. Call it before using the store.
func (s *Store) SetLinger(d time.Duration) { s.linger = d }

// LifetimeJitter returns the period over which connections that were opened together expire.
func (s *Store) LifetimeJitter() time.Duration { return s.pool.Config().MaxConnLifetimeJitter }
