// Package redisstore keeps entries in Redis or Valkey: one server, a Sentinel group or a
// Cluster, shared by all replicas of the program.
package redisstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// A Store is the dedup.Store in Redis. Time is that of the server that has the entry. A failover
// can lose what the old master had acknowledged and not yet replicated: see Config.WaitReplicas.
//
// A cancellation during a round trip is noticed when the round trip ends. Deadlines are kept.
type Store struct {
	connection        atomic.Pointer[connection]
	swap, get         *script
	keyPrefix         string
	timeout           time.Duration
	waitReplicas      int
	waiting           sync.Map // for the address of each master, a channel: see admitWait
	requireNoeviction bool
	saysNoeviction    bool // the operator, of a server that doesn't
	watched           watched
	safety            safety

	mu         sync.Mutex
	closed     bool
	newCluster func() *redis.ClusterClient // nil if there is nothing to find out
}

// Open opens a Store, whose operations take no longer than timeout. It connects when it is used,
// so it succeeds while the server is down. It fails if a file that c names can't be read or makes
// no sense.
func Open(c Config, keyPrefix string, timeout time.Duration) (*Store, error) {
	s := &Store{
		swap: newScript(luaSwap), get: newScript(luaGet),
		keyPrefix: keyPrefix, timeout: timeout,
		waitReplicas: c.WaitReplicas, requireNoeviction: c.RequireNoeviction,
		saysNoeviction: c.EvictionPolicy == noeviction, watched: watched{masters: map[string]master{}},
	}
	s.mu.Lock() // the client connects at once, and may call toCluster
	defer s.mu.Unlock()
	client, newCluster, err := newClient(c, timeout, &s.safety.connections, s.toCluster)
	if err != nil {
		return nil, err
	}
	via := processor(client)
	if single, ok := client.(*redis.Client); ok {
		via = newBatcher(single, timeout)
	}
	s.connection.Store(&connection{client, via})
	s.newCluster = newCluster
	return s, nil
}

// Swap implements dedup.Store. A claim or record that has to wait for replicas takes a second round trip.
// A master that failed its configuration check accepts every change except a new claim.
func (s *Store) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	found, swapped, err := s.swapAndWait(ctx, id, seen, next)
	if err != nil {
		return driver.Entry{}, false, fmt.Errorf("swap entry: %w", err)
	}
	return found, swapped, nil
}

func (s *Store) swapAndWait(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (found driver.Entry, swapped bool, err error) {
	args, err := swapArgs(seen, next)
	if err != nil {
		return found, false, driver.NotApplied(err)
	}
	if isNewClaim(seen, next) {
		if unsafe := s.knownUnsafe(ctx, id); unsafe != nil {
			if found, err = s.Get(ctx, id); err == nil && found.Version() != seen {
				return found, false, nil // a duplicate needs no new claim
			}
			return driver.Entry{}, false, driver.NotApplied(cmp.Or(err, unsafe))
		}
	}
	reply, err := s.run(ctx, s.swap, id, args...)
	if err != nil {
		return found, false, err
	}
	if reply != int64(1) {
		found, err = decode(id, reply)
		if err == nil {
			found, err = s.whole(ctx, id, found)
		}
		if err == nil && found.State == driver.Free && seen == (driver.Version{}) { // it expired just now
			return s.swapAndWait(ctx, id, seen, next)
		}
		return found, false, err
	}
	err = s.confirm(ctx, id, seen, next) // also if an earlier attempt made the change
	return found, err == nil, err
}

// Get implements dedup.Store.
func (s *Store) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	e, err := s.getUpTo(ctx, id, driver.MaxListedData)
	if err == nil {
		e, err = s.whole(ctx, id, e)
	}
	if err != nil {
		return driver.Entry{}, fmt.Errorf("get entry: %w", err)
	}
	return e, nil
}

// whole gets what is there now, if this entry came without its Data because that is large.
func (s *Store) whole(ctx context.Context, id driver.ID, e driver.Entry) (driver.Entry, error) {
	if e.Data != nil || e.Size <= 0 {
		return e, nil
	}
	return s.getUpTo(ctx, id, math.MaxInt64)
}

// getUpTo gets an entry, without its Data if the entry is larger than size.
func (s *Store) getUpTo(ctx context.Context, id driver.ID, size int) (driver.Entry, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	reply, err := s.run(ctx, s.get, id, size)
	if err != nil {
		return driver.Entry{}, err
	}
	return decode(id, reply)
}

// Close implements dedup.Store.
func (s *Store) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	if err := s.client().Close(); err != nil && !errors.Is(err, redis.ErrClosed) {
		return fmt.Errorf("close redis: %w", err)
	}
	return nil
}

func (s *Store) key(id driver.ID) string { return s.keyPrefix + string(id) }
