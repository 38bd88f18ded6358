package redisstore

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/semisync"
)

// A master no longer lists a replica that has been promoted, so an instance that starts during a
// failover can't learn from it whom to ask. The running instances therefore keep their roster in
// the store, as the master's replication ID and its replicas' addresses, separated by spaces.

const (
	// rosterID names the entry. Like other IDs that begin with a period, it is no operation's.
	rosterID = ".replicas"
	// rosterTTL outlasts a failover, but not a backup. The addresses are sent the password, so a
	// restored copy must not name the original's replicas.
	rosterTTL = 2 * time.Minute
)

// A sharedRoster is what this instance knows about the entry.
type sharedRoster struct {
	inherit sync.Once
	isRead  atomic.Bool
	exists  atomic.Bool // this instance has read or written it, and has not deleted it since
}

// inheritRoster reads the entry before the master is first observed. It fails only if the master
// is unavailable, as it is while it loads its data.
func (s *Store) inheritRoster(ctx context.Context, master *redis.Client, info serverInfo) error {
	if s.shared.isRead.Load() || s.isCluster() || !s.observesReplicas(info) {
		return nil
	}
	text, err := master.Get(ctx, s.key(rosterID)).Result()
	if isUnavailable(err) && !errors.Is(err, redis.Nil) {
		return err
	}

	s.shared.inherit.Do(func() {
		// A server that has taken over may still have its predecessor's roster.
		if fields := strings.Fields(text); len(fields) > 1 && !info.hasReplaced(time.Time{}, fields[0]) {
			s.stateOf(master).replicas.Inherit(semisync.Roster{ReplicationID: fields[0], Addresses: fields[1:]})
			s.shared.exists.Store(true)
		}
		s.shared.isRead.Store(true)
	})
	return nil
}

// shareRoster renews the entry, or deletes it once the last replica has been given up. The next
// check repeats a write that fails.
//
// It does nothing until a change has been confirmed. A command that only checks the store therefore
// writes nothing, and instances that start one after another can't keep an outdated roster alive.
func (s *Store) shareRoster(ctx context.Context) {
	master := s.replicasOf(rosterID)
	if master.ConfirmedAt().IsZero() {
		return
	}
	ctx, cancel := s.timeout.Apply(ctx)
	defer cancel()

	switch roster := master.Roster(); {
	case len(roster.Addresses) > 0:
		s.shared.exists.Store(true)
		s.client().Set(ctx, s.key(rosterID), roster.ReplicationID+" "+strings.Join(roster.Addresses, " "), rosterTTL)
	case s.shared.exists.Load():
		err := s.client().Del(ctx, s.key(rosterID)).Err()
		s.shared.exists.Store(err != nil)
	}
}
