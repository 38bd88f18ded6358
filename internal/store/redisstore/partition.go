package redisstore

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/semisync"
)

// This file gives package semisync the facts that it needs to tell a partition from the loss of
// replicas. It applies only if s.sentinels is set.

// weaknessGrace is how long the Sentinels may take to meet before Check warns about them.
const weaknessGrace = 12 * time.Second

// cutOff returns driver.ErrCutOff if Sentinel may be about to replace the master.
func (s *Store) cutOff() error {
	if s.sentinels == nil || !s.replicasOf(rosterID).CutOff() {
		return nil
	}
	s.inquire()
	return driver.ErrCutOff
}

// inquire queries the master and the Sentinels in the background, if that is due.
func (s *Store) inquire() {
	if s.sentinels == nil {
		return
	}
	if delay, due := s.replicasOf(rosterID).BeginInquiry(); due {
		time.AfterFunc(delay, func() { s.runInquiry(context.Background()) })
	}
}

// runInquiry queries the Sentinels, and reads the master's INFO in the background. INFO may need a
// new connection, which an unresponsive Sentinel can delay. runInquiry ignores errors, because the
// periodic check reports them.
func (s *Store) runInquiry(ctx context.Context) {
	master := s.client().(*redis.Client)
	state := s.stateOf(master)
	if !state.replicas.Stalled() { // otherwise, the waiting changes read it; see execWait
		go func() {
			ctx, cancel := s.timeout.Apply(ctx)
			defer cancel()
			info, _ := queryInfo(ctx, master) // observeLink ignores the zero value
			s.observeLink(master, info)
		}()
	}

	s.sentinels.queryAll(ctx, state.replicas.SentinelAddresses(), func(t semisync.Testimony) {
		// The client's own Sentinel may be cut off too, and then announces no failover.
		if isReplaced := state.replicas.Hear(t); isReplaced {
			s.lookForSuccessor(state, rosterID)
		}
	})
}

// execWait sends a pipeline that ends with WAIT. Each of its commands gets its own error.
//
// During a stall, such pipelines can occupy every open connection, and a new one needs a Sentinel.
// They therefore carry the INFO that shows whether a replica is silent before it is given up.
func (s *Store) execWait(ctx context.Context, master *redis.Client, pipe redis.Pipeliner) {
	if s.sentinels != nil && s.stateOf(master).replicas.Stalled() {
		info := pipe.Info(ctx)
		defer func() { s.observeLink(master, parseInfo(info.Val())) }()
	}
	_, _ = pipe.Exec(ctx)
}

// observeLink records what master says about its replicas, which may make an inquiry due. It
// ignores the client of a search, which may have found a server that claims don't reach yet.
func (s *Store) observeLink(master *redis.Client, info serverInfo) {
	if s.sentinels != nil && master == s.client() && s.observesReplicas(info) {
		link := semisync.Link{RunID: info.runID, Online: len(info.online), Silent: info.silent}
		s.stateOf(master).replicas.ObserveLink(link)
		s.inquire() // a new instance has no protection until the Sentinels have answered
		time.AfterFunc(semisync.InquiryPause, s.inquire)
	}
}

// checkSentinels returns a warning if the Sentinels can't prevent duplicates in a partition.
func (s *Store) checkSentinels(grace time.Duration) []driver.Warning {
	if s.sentinels == nil {
		return nil
	}
	weakness := s.replicasOf(rosterID).Weakness(grace)
	if s.hasHiddenReplicas.Load() {
		weakness = "INFO hides its replicas. Give the Redis user +info"
	}
	if weakness == "" {
		return nil
	}
	return []driver.Warning{{Text: "Redis forgets keys in a partition: " + weakness + ", or set wait_replicas"}}
}
