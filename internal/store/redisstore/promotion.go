package redisstore

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// This file decides whether a server has been promoted, and which master it has replaced.

// wasPromoted reports whether the server is a master that has been a replica.
//
// A promoted replica has its former master's replication ID as its previous ID. Since Redis 7, a
// master that has loaded a snapshot has a previous ID too, but it has received nothing from a
// master. CONFIG RESETSTAT clears that count, so the server must also have started after seenAt, a
// time at which the replicas were running. If seenAt is zero, the count decides alone.
func (i serverInfo) wasPromoted(seenAt time.Time) bool {
	isNew := i.uptime-time.Second < time.Since(seenAt)
	startedAsMaster := isNew && i.receivedNothing
	return i.isMaster() && i.previousID != "" && !startedAsMaster
}

// hasReplaced reports whether the server was promoted in place of a master that had one of the
// given replication IDs.
func (i serverInfo) hasReplaced(seenAt time.Time, ids ...string) bool {
	return i.wasPromoted(seenAt) && slices.Contains(ids, i.previousID)
}

// hasTakenOver reports whether master has replaced a server that s has used, since s last observed
// it. The caller must hold s.observed.mu.
func (s *Store) hasTakenOver(master *redis.Client, info serverInfo) bool {
	replicas := &s.stateOf(master).replicas
	var ids []string
	for _, earlier := range s.observed.masters {
		ids = append(ids, earlier.replicationID)
	}
	// If the former master has restarted or been demoted, only the roster still has its ID.
	if s.isOtherProcess(master, info) {
		ids = append(ids, replicas.Roster().ReplicationID)
	}
	return info.hasReplaced(replicas.ConfirmedAt(), ids...)
}

// isOtherProcess reports whether info comes from another process than the previous check at
// master's address. The caller must hold s.observed.mu.
func (s *Store) isOtherProcess(master *redis.Client, info serverInfo) bool {
	last, known := s.observed.masters[master.Options().Addr]
	return known && last.runID != info.runID
}

// A takeover has the replication IDs of a former master, and of the replica that has replaced it.
type takeover struct{ from, to string }

// isFormerMaster reports whether a server with the given INFO output may be the former master, and
// still accepts writes. A restart changes its ID, so any other master that has not been promoted
// counts too.
func (t *takeover) isFormerMaster(info serverInfo) bool {
	id := info.replicationID
	if !info.isMaster() || id == t.to || info.previousID == t.to {
		return false
	}
	return id == t.from || !info.wasPromoted(time.Time{})
}

// rejectFormerMaster returns an error if a new connection leads to a server that has just been
// replaced.
//
// One Sentinel or DNS server can name the old master after another has named the new one. Nothing
// else would notice such a connection, because the new master may have no replica to wait for.
func (s *Store) rejectFormerMaster(ctx context.Context, conn net.Conn) error {
	t := s.takeover.Load()
	if t == nil {
		return nil
	}
	info, err := readInfo(ctx, conn)
	if t.isFormerMaster(info) {
		return errors.New("the connection leads to the former master, which a replica has replaced")
	}
	return err
}
