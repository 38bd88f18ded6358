package redisstore

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/semisync"
)

// A replicaQuery asks whether the replicas have an entry. WAIT covers only the writes made on its
// own connection, so it follows a write that leaves the entry unchanged.
type replicaQuery struct {
	id       driver.ID
	replicas int

	// The replies. Concurrent queries share one WAIT.
	touch, wait *redis.Cmd
}

// A replicaReply is the result of a replicaQuery.
type replicaReply struct {
	version  string // the entry's encoded version, or "" if it doesn't exist
	replicas int    // the number that have this version
	refusal  error  // not nil if the server lacks or forbids WAIT
}

// askReplicas waits until the given number of id's replicas are up to date, for at most
// s.waitLimit.
func (s *Store) askReplicas(ctx context.Context, id driver.ID, replicas int) (replicaReply, error) {
	master, err := s.masterOf(ctx, id)
	if err != nil {
		return replicaReply{}, err
	}
	q := &replicaQuery{id: id, replicas: replicas}
	queries := s.stateOf(master).queries
	if !queries.TryAlone(func() { s.sendQueries(ctx, q) }) {
		if err := queries.Do(ctx, q); err != nil {
			return replicaReply{}, fmt.Errorf("wait for replicas: %w", err)
		}
	}
	return q.reply()
}

// sendQueries sends queries for one master in one round trip. It uses the current client, because
// the queries may have been queued before a failover.
func (s *Store) sendQueries(ctx context.Context, queries ...*replicaQuery) {
	if len(queries) == 0 {
		return
	}
	replicas := 0
	for _, q := range queries {
		q.touch = redis.NewCmd(ctx, "eval", &s.touch, 1, s.key(q.id))
		replicas = max(replicas, q.replicas)
	}
	wait := redis.NewCmd(ctx, "wait", replicas, driver.Millis(s.waitLimit()))

	master, err := s.masterOf(ctx, queries[0].id)
	if err == nil {
		pipe := master.Pipeline()
		for _, q := range queries {
			_ = pipe.Process(ctx, q.touch) // only queues the command
		}
		_ = pipe.Process(ctx, wait)
		s.execWait(ctx, master, pipe)
	}

	for _, q := range queries {
		q.wait = wait
		if err != nil {
			q.touch.SetErr(err)
		}
	}
}

// waitLimit returns the timeout of a WAIT command.
func (s *Store) waitLimit() time.Duration {
	if s.semisync {
		return min(s.timeout.Duration/2, semisync.MaxLag)
	}
	return s.timeout.Duration / 2
}

func (q *replicaQuery) reply() (replicaReply, error) {
	version, err := q.touch.Text()
	if err != nil {
		return replicaReply{}, fmt.Errorf("wait for replicas: %w", err)
	}
	replicas, err := q.wait.Int()
	if isRefusal(err) {
		return replicaReply{version: version, refusal: err}, nil
	}
	if err != nil {
		return replicaReply{}, fmt.Errorf("wait for replicas: %w", err)
	}
	return replicaReply{version: version, replicas: replicas}, nil
}

// isRefusal reports whether an error of WAIT shows that the server lacks or forbids the command. A
// master that has been demoted answers with an error too.
func isRefusal(err error) bool {
	reply := serverReply(err)
	demoted := hasCode(reply, "UNBLOCKED") || strings.HasPrefix(reply, "ERR WAIT cannot be used with")
	return reply != "" && !demoted
}

// hasChange reports whether the given encoded version of an entry shows that a Swap has been
// applied. After a removal, another request may have claimed the ID.
func hasChange(version string, expected driver.Version, next driver.Entry) bool {
	if !next.IsDelete() {
		return version == encodeVersion(writtenVersion(expected, next))
	}
	expiredClaim := driver.Version{Token: expected.Token, State: driver.Claimed}
	isExpiredClaim := expected.State == driver.Unknown && version == encodeVersion(expiredClaim)
	remains := version == encodeVersion(expected) || isExpiredClaim
	return version == "" || !remains
}
