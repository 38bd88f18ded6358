package daemon

import (
	"context"
	"time"

	"idemproxy/internal/store/driver"
)

// maxTurnWait limits how long a call waits for its turn. It then runs anyway, so that a hung call,
// or a dead master of a Redis Cluster, can't stop data-loss detection or let the census's lease
// expire.
const maxTurnWait = time.Second

// A pollStore is the store as the periodic tasks use it. Their calls to Get and Swap run one at a
// time, because the tasks wake together, and each would otherwise keep a connection of its own
// open.
type pollStore struct {
	driver.Store
	turn   chan struct{} // semaphore with one slot
	failed func(error)
}

// newPollStore wraps s, and passes the errors of Get and Swap to failed.
func newPollStore(s driver.Store, failed func(error)) *pollStore {
	return &pollStore{Store: s, turn: make(chan struct{}, 1), failed: failed}
}

// Get implements driver.Store.
func (s *pollStore) Get(ctx context.Context, id driver.ID) (e driver.Entry, err error) {
	err = s.inTurn(ctx, func() error {
		e, err = s.Store.Get(ctx, id)
		return err
	})
	return e, err
}

// Swap implements driver.Store.
func (s *pollStore) Swap(
	ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry,
) (found driver.Entry, swapped bool, err error) {
	err = s.inTurn(ctx, func() error {
		found, swapped, err = s.Store.Swap(ctx, id, expected, next)
		return err
	})
	return found, swapped, err
}

func (s *pollStore) inTurn(ctx context.Context, call func() error) error {
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-time.After(maxTurnWait):
	case <-ctx.Done():
		return driver.NotApplied(ctx.Err())
	}
	err := call()
	if err != nil && ctx.Err() == nil {
		s.failed(err)
	}
	return err
}
