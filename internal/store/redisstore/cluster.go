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

// A connection is the client of one server, a Sentinel group or a Cluster.
type connection struct {
	redis.UniversalClient
	via processor // sends the scripts
}

// client returns the client for now: that of one server is given up for that of a Cluster when
// the server says that it is a node of one.
func (s *Store) client() redis.UniversalClient { return s.connection.Load().UniversalClient }

// toCluster is called when the one server turns out to be a node of a Cluster. Its connections go
// on to work for the keys of that node, until no operation uses them any more.
func (s *Store) toCluster() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newCluster == nil || s.closed {
		return
	}
	single, cluster := s.client(), s.newCluster()
	s.newCluster = nil
	s.connection.Store(&connection{cluster, cluster})
	time.AfterFunc(2*s.timeout, func() { _ = single.Close() })
}

// soleMaster stands for the master's address outside a Cluster, where Sentinel may change it.
const soleMaster = "-"

// masterOf returns the master that holds id, and its address as reported by masters.
func (s *Store) masterOf(ctx context.Context, id driver.ID) (string, *redis.Client, error) {
	client := s.client()
	cluster, ok := client.(*redis.ClusterClient)
	if !ok {
		return soleMaster, client.(*redis.Client), nil
	}
	master, err := cluster.MasterForKey(ctx, s.key(id))
	if err != nil {
		return "", nil, err
	}
	return master.Options().Addr, master, nil
}

// masters returns the servers that hold keys, by address.
func (s *Store) masters(ctx context.Context) (map[string]*redis.Client, error) {
	if single, is := s.client().(*redis.Client); is {
		if single.PoolStats().TotalConns == 0 { // then it never said whether it is one of a Cluster
			if _, err := s.getUpTo(ctx, ".", 0); err != nil {
				return nil, err
			}
		}
	}
	cluster, is := s.client().(*redis.ClusterClient)
	if !is {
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

// claimOnEach makes and removes a claim on each of so many masters of a Cluster. Of other servers
// the ledger's probe says enough.
func (s *Store) claimOnEach(ctx context.Context, masters int) error {
	cluster, is := s.client().(*redis.ClusterClient)
	if !is {
		return nil
	}
	var claims errgroup.Group
	tried := map[string]bool{}
	for range 100 * masters { // a random key is somewhere; a prefix with a {tag} is on one master only
		id := driver.ID(".probe." + driver.NewToken())
		master, err := cluster.MasterForKey(ctx, s.key(id))
		if err != nil {
			return err
		}
		addr := master.Options().Addr
		if tried[addr] {
			continue
		}
		tried[addr] = true
		claims.Go(func() error {
			if err := s.tryClaim(ctx, id); err != nil {
				return fmt.Errorf("master %s takes no claims: %w", addr, err)
			}
			return nil
		})
	}
	return claims.Wait()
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
