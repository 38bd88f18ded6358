package filestore

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"idemproxy/internal/store/driver"
)

const (
	batchSize    = 512             // most changes in one transaction
	removedEach  = 32              // expired entries removed in one transaction, and one for each change
	cleanUpEvery = 2 * time.Second // between two looks for what has expired
	reopenEvery  = 3 * time.Second // between two attempts to open a file that failed
)

// A pendingSwap is a Swap on its way through the writer.
type pendingSwap struct {
	id     driver.ID
	digest digest
	seen   driver.Version
	next   driver.Entry
	taken  atomic.Bool // by the writer, or by who waited for it and gave up
	done   chan struct{}

	// The result, once done is closed.
	found   driver.Entry
	swapped bool
	err     error
}

func (sw *pendingSwap) fail(err error) { sw.found, sw.swapped, sw.err = driver.Entry{}, false, err }

// do hands a swap to the writer and waits until it is on disk.
func (s *Store) do(ctx context.Context, sw *pendingSwap) error {
	if _, err := s.begin(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	select {
	case s.swaps <- sw:
	case <-s.stop:
		return driver.NotApplied(driver.ErrClosed)
	case <-ctx.Done():
		return driver.NotApplied(ctx.Err())
	}
	stop := s.stop
	for {
		select {
		case <-sw.done:
			return sw.err
		case <-stop:
			if sw.taken.CompareAndSwap(false, true) {
				return driver.NotApplied(driver.ErrClosed)
			}
			stop = nil // the writer ends what it has taken
		case <-ctx.Done():
			if sw.taken.CompareAndSwap(false, true) {
				return driver.NotApplied(ctx.Err())
			}
			return ctx.Err()
		}
	}
}

// write is the one goroutine that changes the file: whatever waits while one transaction goes
// to disk shares the next one. No timer delays anybody.
func (s *Store) write() {
	reopen := time.NewTicker(reopenEvery)
	defer reopen.Stop()
	f := s.current.Load().file
	for {
		var batch []*pendingSwap
		var old []expired
		select {
		case <-s.stop:
			return
		case sw := <-s.swaps:
			batch = s.gather(sw)
		case old = <-s.expired:
		case <-reopen.C:
			if s.current.Load().err != nil {
				f = s.reopen(f)
				reopen.Reset(reopenEvery)
			}
			continue
		}
		for len(old) < removedEach+len(batch) && len(s.expired) > 0 {
			old = append(old, <-s.expired...)
		}
		if err := s.commitAll(f, batch, old); err != nil {
			s.current.Store(&opened{err: driver.NotApplied(s.failed(err))})
			_ = f.close()
			f = s.reopen(f)
		}
	}
}

// gather takes what waits, without waiting for more.
func (s *Store) gather(first *pendingSwap) []*pendingSwap {
	runtime.Gosched() // those who waited for the last transaction come back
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

// reopen opens the file again after it failed. It returns what the next attempt starts from.
func (s *Store) reopen(before *file) *file {
	f, err := openFile(s.config.Path, before)
	if err != nil {
		s.current.Store(&opened{err: driver.NotApplied(s.failed(err))})
		return before
	}
	s.current.Store(&opened{file: f})
	return f
}

func (s *Store) failed(err error) error {
	return fmt.Errorf("%s has failed and is opened again every %v; if that does not help, see to its disk: %w", s.config.Path, reopenEvery, err)
}

// commitAll applies a batch, in one transaction if it fits, and removes old entries. Its error
// says that the file can't be relied on until it has been opened again.
func (s *Store) commitAll(f *file, batch []*pendingSwap, old []expired) error {
	if err := s.current.Load().err; err != nil {
		finish(batch, err)
		return nil
	}
	for most := len(batch); len(batch) > 0 || len(old) > 0; old = nil {
		n, err := s.commit(f, batch[:min(most, len(batch))], old)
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
			most = 1 // so that nobody fails for another's sake
			continue
		default:
			err = driver.NotApplied(fmt.Errorf("%w: %w", driver.ErrFull, err))
		}
		finish(batch[:n], err)
		batch = batch[n:]
	}
	return nil
}

// finish tells those who wait. An err is everybody's.
func finish(batch []*pendingSwap, err error) {
	for _, sw := range batch {
		if err != nil {
			sw.fail(err)
		}
		close(sw.done)
	}
}

// findExpired looks for what has expired now and then, and hands it to the writer.
func (s *Store) findExpired() {
	ticker := time.NewTicker(cleanUpEvery)
	defer ticker.Stop()
	for {
		select {
		case <-s.stop:
			return
		case <-ticker.C:
		}
		f := s.current.Load().file
		if f == nil {
			continue
		}
		for some := range slices.Chunk(f.expired(s.now()), removedEach) {
			select {
			case s.expired <- some:
			case <-s.stop:
				return
			}
		}
	}
}
