package redisstore

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"idemproxy/internal/store/driver"
)

// safety tracks which masters are configured safely enough to accept new claims.
//
// A new connection may reach a restarted or different server. The result of a check is therefore
// valid only for the connections that were opened before the check began.
type safety struct {
	connections atomic.Int64 // number of connections opened so far
	masters     sync.Map     // address -> *masterSafety
}

type masterSafety struct {
	verdict  atomic.Pointer[verdict]
	checking chan struct{} // semaphore that lets concurrent claims share one check
}

// A verdict is the result of checking one master's configuration.
type verdict struct {
	connections int64 // value of safety.connections when the check began
	err         error // nil if the master is safe
}

func (s *safety) of(address string) *masterSafety {
	m, ok := s.masters.Load(address)
	if !ok {
		unchecked := &masterSafety{checking: make(chan struct{}, 1)}
		unchecked.verdict.Store(&verdict{connections: -1})
		m, _ = s.masters.LoadOrStore(address, unchecked)
	}
	return m.(*masterSafety)
}

// isNewClaim reports whether a Swap creates a claim, as opposed to renewing or ending one.
func isNewClaim(expected driver.Version, next driver.Entry) bool {
	return next.State == driver.Claimed && expected.State != driver.Claimed
}

// isProbe reports whether id belongs to a health probe. Probes are allowed to create claims on an
// unsafe master, so that the proxy can detect when the master's configuration has been fixed.
func isProbe(id driver.ID) bool { return strings.HasPrefix(string(id), ".probe.") }

// knownUnsafe returns the error, if any, from the latest configuration check of the master that
// holds id. It does not run a new check.
func (s *Store) knownUnsafe(ctx context.Context, id driver.ID) error {
	if isProbe(id) {
		return nil
	}
	address, _, err := s.masterOf(ctx, id)
	if err != nil {
		return err
	}
	return s.safety.of(address).verdict.Load().err
}

// verifyMaster enforces require_noeviction for a claim that was just written. It must run after the
// write, because the write may have opened a connection to an unchecked server. verifyMaster
// queries the server only if a connection has been opened since the last check.
func (s *Store) verifyMaster(ctx context.Context, id driver.ID) error {
	if !s.requireNoeviction || isProbe(id) {
		return nil
	}
	address, client, err := s.masterOf(ctx, id)
	if err != nil {
		return err
	}
	m, opened := s.safety.of(address), s.safety.connections.Load()
	if v := m.verdict.Load(); v.connections >= opened {
		return v.err
	}
	select {
	case m.checking <- struct{}{}:
		defer func() { <-m.checking }()
	case <-ctx.Done():
		return fmt.Errorf("wait for the maxmemory-policy check: %w", ctx.Err())
	}
	if v := m.verdict.Load(); v.connections >= opened {
		return v.err
	}
	_, err = s.checkMaster(ctx, address, client)
	return err
}
