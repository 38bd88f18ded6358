package filestore

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/task"
)

const (
	batchSize = 512 // maximum swaps per transaction
	// A transaction deletes up to expireBatch expired entries, plus one more for each swap that it
	// contains.
	expireBatch    = 32
	expireInterval = 2 * time.Second // time between scans for expired entries
	reopenInterval = 3 * time.Second // time between attempts to reopen a failed file
)

// A pendingSwap is a Swap queued for the writer.
type pendingSwap struct {
	id       driver.ID
	digest   digest
	expected driver.Version
	next     driver.Entry
	taken    atomic.Bool // set when the writer picks up the swap or the caller abandons it
	done     chan struct{}

	// The following fields hold the result. They are valid after the done channel is closed.
	found   driver.Entry
	swapped bool
	err     error
}

func (sw *pendingSwap) fail(err error) { sw.found, sw.swapped, sw.err = driver.Entry{}, false, err }

// submit queues sw for the writer and waits until it is committed.
func (s *Store) submit(ctx context.Context, sw *pendingSwap) error {
	if _, err := s.begin(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	select {
	case s.swaps <- sw:
	case <-s.ctx.Done():
		return driver.NotApplied(driver.ErrClosed)
	case <-ctx.Done():
		return driver.NotApplied(ctx.Err())
	}

	stop := s.ctx.Done()
	for {
		select {
		case <-sw.done:
			return sw.err
		case <-stop:
			if sw.taken.CompareAndSwap(false, true) {
				return driver.NotApplied(driver.ErrClosed)
			}
			stop = nil // the writer always finishes a swap that it has taken
		case <-ctx.Done():
			if sw.taken.CompareAndSwap(false, true) {
				return driver.NotApplied(ctx.Err())
			}
			return ctx.Err()
		}
	}
}

// writeLoop is the only goroutine that modifies the file. It implements group commit without a
// timer: swaps that arrive during one commit share the next transaction.
func (s *Store) writeLoop() {
	reopen := time.NewTicker(reopenInterval)
	defer reopen.Stop()
	f := s.current.Load().file
	for {
		var batch []*pendingSwap
		var old []expiredEntry
		select {
		case <-s.ctx.Done():
			return
		case sw := <-s.swaps:
			batch = s.gather(sw)
		case old = <-s.expired:
		case <-reopen.C:
			if s.current.Load().err != nil {
				f = s.reopen(f)
				reopen.Reset(reopenInterval)
			}
			continue
		}

		for len(old) < expireBatch+len(batch) && len(s.expired) > 0 {
			old = append(old, <-s.expired...)
		}
		if err := s.commitAll(f, batch, old); err != nil {
			s.current.Store(&fileState{err: driver.NotApplied(s.failed(err))})
			_ = f.close()
			f = s.reopen(f)
		}
	}
}

// gather builds a batch from first and any swaps that are already queued. It skips abandoned swaps.
func (s *Store) gather(first *pendingSwap) []*pendingSwap {
	runtime.Gosched() // let the callers from the previous batch queue their next swaps
	var batch []*pendingSwap
	for sw := first; ; sw = <-s.swaps {
		if sw.taken.CompareAndSwap(false, true) {
			batch = append(batch, sw)
		}
		if len(batch) == batchSize || len(s.swaps) == 0 {
			return batch
		}
	}
}

// reopen tries to replace a failed file handle by reopening the file. It returns the new handle on
// success, and the failed handle otherwise.
func (s *Store) reopen(before *file) *file {
	f, err := openFile(s.config.Path, before, s.now())
	if err != nil {
		s.current.Store(&fileState{err: driver.NotApplied(s.failed(err))})
		return before
	}
	s.current.Store(&fileState{file: f})
	return f
}

// failed describes a failure of the whole file. It never wraps driver.ErrUnreadable, which is about
// one entry and is final: a claim that gets it is neither retried nor rolled back.
func (s *Store) failed(err error) error {
	// a failing disk causes the same faults as a corrupt file
	if errors.Is(err, driver.ErrUnreadable) {
		err = errors.New(err.Error())
	}
	return fmt.Errorf("cannot access %s (reopening it every %v); if the error persists, check the disk: %w", s.config.Path, reopenInterval, err)
}

// commitAll applies the batch, in one transaction if possible, and deletes the given expired
// entries. An error means that the file must be reopened before further use.
func (s *Store) commitAll(f *file, batch []*pendingSwap, old []expiredEntry) error {
	if err := s.current.Load().err; err != nil {
		finish(batch, err)
		return nil
	}
	for batchLimit := len(batch); len(batch) > 0 || len(old) > 0; old = nil {
		n, err := s.commit(f, batch[:min(batchLimit, len(batch))], old)
		switch {
		case err == nil:
		case !f.isUnchanged():
			finish(batch[:n], s.failed(err))
			finish(batch[n:], driver.NotApplied(s.failed(err)))
			return err
		case !isFull(err):
			finish(batch, driver.NotApplied(s.failed(err)))
			return err
		case n+len(old) > 1:
			batchLimit = 1 // retry individually, so that one large swap does not fail the others
			continue
		default:
			err = driver.NotApplied(fmt.Errorf("%w: %w", driver.ErrFull, err))
		}
		finish(batch[:n], err)
		batch = batch[n:]
	}
	return nil
}

// finish wakes the callers that are waiting for the swaps in batch. If err is not nil, every swap
// fails with it.
func finish(batch []*pendingSwap, err error) {
	for _, sw := range batch {
		if err != nil {
			sw.fail(err)
		}
		close(sw.done)
	}
}

// expireLoop periodically scans the index and sends expired entries to the writer for deletion.
func (s *Store) expireLoop() {
	for task.Sleep(s.ctx, expireInterval) {
		f := s.current.Load().file
		if f == nil {
			continue
		}
		for chunk := range slices.Chunk(f.expired(s.now()), expireBatch) {
			select {
			case s.expired <- chunk:
			case <-s.ctx.Done():
				return
			}
		}
	}
}
