// Package pgstore implements a store backed by a PostgreSQL table that all instances share. It
// supports PostgreSQL 13 or later, directly or through PgBouncer in transaction mode.
package pgstore

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/singleflight"

	"idemproxy/internal/store/driver"
)

// Store is a driver.Store backed by PostgreSQL. Each call runs one statement. Acknowledged writes
// survive a server crash even if synchronous_commit is off, but a failover to an asynchronous
// replica can lose the most recent ones.
type Store struct {
	pool        *pgxpool.Pool
	sql         statements
	prefix      string
	timeout     time.Duration
	autoMigrate bool
	migration   singleflight.Group
	// tableSeen is set once a query has found the table. If the table is dropped after that, the
	// store does not recreate it, because doing so would hide the loss of claims.
	tableSeen atomic.Bool
	ctx       context.Context // canceled by Close
	cancel    context.CancelFunc
	purging   sync.WaitGroup
	health    health
}

// Open returns a Store that prepends keyPrefix to every ID and applies the timeout to each call.
// Open succeeds even if the server is down but fails if the URL or any file named in c is invalid.
func Open(c Config, keyPrefix string, timeout time.Duration) (*Store, error) {
	pool, err := c.newPool()
	if err != nil {
		return nil, err
	}
	s := &Store{pool: pool, sql: newStatements(c.Table), prefix: keyPrefix, timeout: timeout, autoMigrate: c.AutoMigrate}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.purging.Go(func() { s.purgeLoop(c.PurgeInterval) })
	return s, nil
}

// A row is a statement's result. Its fields must be in column order.
type row struct {
	Changed               bool // true if the statement wrote or deleted the row
	Now                   time.Time
	ID                    string
	State                 int16
	Token                 string
	LeaseUntil, ExpiresAt time.Time
	Size                  int
	Data                  []byte
}

// stored converts r to a driver.Stored whose times are relative to r.Now.
func (r *row) stored() (*driver.Stored, error) {
	left := func(end time.Time) int64 {
		if end.After(r.Now) {
			return driver.Millis(end.Sub(r.Now))
		}
		return 0
	}
	stored := &driver.Stored{State: driver.State(r.State), Token: driver.Token(r.Token), LeaseEnd: left(r.LeaseUntil), Expiry: left(r.ExpiresAt), Data: r.Data}
	if stored.Alive(0) && (r.State < int16(driver.Claimed) || r.State > int16(driver.Recorded)) {
		return nil, fmt.Errorf("invalid state %d: %w", r.State, driver.ErrUnreadable)
	}
	return stored, nil
}

// Swap implements driver.Store. A swap that changes nothing takes no row lock and writes nothing.
func (s *Store) Swap(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) (found driver.Entry, swapped bool, err error) {
	sql, args := s.swapStatement(id, expected, next)
	err = s.run(ctx, sql, args, func(rows []row) error {
		var stored *driver.Stored
		if len(rows) > 0 {
			if swapped = rows[0].Changed; swapped {
				return nil
			}
			if stored, err = rows[0].stored(); err != nil {
				return err
			}
		}
		switch _, change := stored.Swap(0, expected, next); {
		case change == driver.Conflict:
			found = stored.Entry(id, 0)
		case change == driver.Repeated, change == driver.Removed && !stored.Alive(0):
			swapped = true
		default:
			return errChanged
		}
		return nil
	})
	if err != nil {
		return driver.Entry{}, false, fmt.Errorf("swap entry: %w", err)
	}
	return found, swapped, nil
}

// swapStatement returns the SQL statement and arguments for a Swap.
func (s *Store) swapStatement(id driver.ID, expected driver.Version, next driver.Entry) (sql string, args []any) {
	current := &driver.Stored{State: expected.State, Token: expected.Token, Expiry: 1}
	updated, change := current.Swap(0, expected, next)
	args = []any{s.prefix + string(id)}
	if expected == (driver.Version{}) && change == driver.Put {
		return s.sql.insert, append(args, int16(updated.State), string(updated.Token), updated.LeaseEnd, updated.Expiry, next.Data)
	}
	args = append(args, int16(expected.State), string(expected.Token))
	if change == driver.Removed {
		return s.sql.remove, args
	}
	return s.sql.update, append(args, int16(updated.State), string(updated.Token), millis(next.Lease), millis(next.TTL), next.Data)
}

// millis returns d in milliseconds, or nil (SQL NULL) if d is 0.
func millis(d time.Duration) any {
	if d == 0 {
		return nil
	}
	return driver.Millis(d)
}

// Get implements driver.Store.
func (s *Store) Get(ctx context.Context, id driver.ID) (e driver.Entry, err error) {
	err = s.run(ctx, s.sql.get, []any{s.prefix + string(id)}, func(rows []row) error {
		if len(rows) == 0 {
			return nil
		}
		stored, err := rows[0].stored()
		e = stored.Entry(id, 0)
		return err
	})
	if err != nil {
		return driver.Entry{}, fmt.Errorf("get entry: %w", err)
	}
	return e, nil
}

// idLength is the length of an operation's ID. List skips longer IDs because they belong to another
// store, whose key prefix begins with this store's prefix.
const idLength = 43

// List implements driver.Store. The cursor is the last ID of the previous page.
func (s *Store) List(ctx context.Context, filter driver.State, cursor string, limit int) (page []driver.Entry, next string, err error) {
	// IDs are printable ASCII, so "\x7f" sorts after all of them.
	args := []any{s.prefix + cursor, s.prefix + "\x7f", driver.MaxListedData, limit, filter == driver.Claimed || filter == driver.Unknown}
	err = s.run(ctx, s.sql.list, args, func(rows []row) error {
		for _, r := range rows {
			id := driver.ID(strings.TrimPrefix(r.ID, s.prefix))
			stored, err := r.stored()
			if err != nil || !stored.Alive(0) || len(id) != idLength || !driver.IsListed(id) {
				continue
			}
			e := stored.Entry(id, 0)
			if e.Size = r.Size; filter == driver.Free || filter == e.State {
				page = append(page, e)
			}
		}
		if len(rows) > 0 && len(rows) == limit {
			next = strings.TrimPrefix(rows[limit-1].ID, s.prefix)
		}
		return nil
	})
	if state := sqlState(err); state == "22021" || state == "22P05" { // the cursor is not valid text in the database's encoding
		err = driver.NotApplied(driver.ErrInvalidCursor)
	}
	if err != nil {
		return nil, "", fmt.Errorf("list entries: %w", err)
	}
	return page, next, nil
}

// Close implements driver.Store. It waits for calls in progress to finish.
func (s *Store) Close() error {
	s.cancel()
	s.purging.Wait()
	s.pool.Close()
	return nil
}
