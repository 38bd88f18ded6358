package redisstore

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sync/errgroup"

	"idemproxy/internal/store/driver"
)

// client returns the current client, which changes after a failover or a call of
// switchToCluster.
func (s *Store) client() redis.UniversalClient { return *s.current.Load() }

// setClient makes a new client the current one. The old client stays open until the operations that
// use it have timed out. The caller must hold s.mu.
func (s *Store) setClient(client redis.UniversalClient) {
	s.enableBatching(client)
	if old := s.current.Swap(&client); old != nil {
		time.AfterFunc(2*s.timeout.Duration, func() { _ = (*old).Close() })
	}
}

// switchToCluster replaces the single-server client after the server turns out to be a Cluster
// node.
func (s *Store) switchToCluster() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newCluster == nil || s.closed {
		return
	}
	s.setClient(s.newCluster())
	s.newCluster = nil
	s.newSingle = nil
}

// soleMaster stands for the master's address in List cursors when the store does not use a Cluster.
const soleMaster = "-"

// masterOf returns a client for the master that holds id.
func (s *Store) masterOf(ctx context.Context, id driver.ID) (*redis.Client, error) {
	client := s.client()
	if cluster, ok := client.(*redis.ClusterClient); ok {
		return cluster.MasterForKey(ctx, s.key(id))
	}
	return client.(*redis.Client), nil
}

// Shard implements driver.Sharder.
func (s *Store) Shard(id driver.ID) string {
	if single, ok := s.client().(*redis.Client); ok {
		return single.Options().Addr
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // use the cached slot map, and fail if there is none
	master, err := s.masterOf(ctx, id)
	if err != nil {
		return ""
	}
	return master.Options().Addr
}

// masters returns a client for each master, keyed by address.
func (s *Store) masters(ctx context.Context) (map[string]*redis.Client, error) {
	if single, ok := s.client().(*redis.Client); ok {
		// connect first, to detect whether the server is a Cluster node
		if single.PoolStats().TotalConns == 0 {
			if _, err := s.getUpTo(ctx, ".", 0); err != nil {
				return nil, err
			}
		}
	}
	cluster, ok := s.client().(*redis.ClusterClient)
	if !ok {
		return map[string]*redis.Client{soleMaster: s.client().(*redis.Client)}, nil
	}
	masters := map[string]*redis.Client{}
	var mu sync.Mutex
	err := cluster.ForEachMaster(ctx, func(_ context.Context, master *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()
		masters[master.Options().Addr] = master
		return nil
	})
	return masters, err
}

// probeMasters calls probe with an unused ID on each master of a Cluster. For other topologies it
// does nothing, because the regular health probe already reaches the only master.
func (s *Store) probeMasters(ctx context.Context, masters int, probe func(context.Context, driver.ID) error) error {
	cluster, ok := s.client().(*redis.ClusterClient)
	if !ok {
		return nil
	}
	var probes errgroup.Group
	tried := map[string]bool{}
	// Generate random IDs to find one for each master. The number of tries is limited because a
	// {hash tag} in the key prefix maps every ID to the same master.
	for range 100 * masters {
		id := driver.ID(driver.ProbePrefix + driver.NewToken())
		master, err := cluster.MasterForKey(ctx, s.key(id))
		if err != nil {
			return err
		}
		addr := master.Options().Addr
		if tried[addr] {
			continue
		}
		tried[addr] = true
		probes.Go(func() error {
			if err := probe(ctx, id); err != nil {
				return fmt.Errorf("probe master %s: %w", addr, err)
			}
			return nil
		})
	}
	return probes.Wait()
}

func (s *Store) tryClaim(ctx context.Context, id driver.ID) error {
	const ttl = 10 * time.Second
	claim := driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: ttl, TTL: ttl}
	if _, _, err := s.Swap(ctx, id, driver.Version{}, claim); err != nil {
		return err
	}
	_, _, err := s.Swap(ctx, id, claim.Version(), driver.Entry{})
	return err
}
