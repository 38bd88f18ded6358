// Package filestore keeps entries in one file of this machine, for one process at a time.
package filestore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	boltErrors "go.etcd.io/bbolt/errors"

	"idemproxy/internal/store/driver"
)

// A Store is the dedup.Store in a file. What it has acknowledged, or shown to anybody, is on
// disk: it survives a crash of the process and of the machine, and a power cut, as far as the
// disk keeps what it has synced.
//
// Concurrent changes share one write and one sync of the disk. Expired entries are removed in
// the background and their room is used again; the file does not become smaller.
//
// While the process runs, a clock that is set changes nothing; while it does not, leases and
// expiries move with it.
type Store struct {
	config  Config
	timeout time.Duration
	start   time.Time
	behind  time.Duration // how far the clock stood before the last change of the file
	isNew   atomic.Bool   // Open made the file, and Check has not told
	current atomic.Pointer[opened]
	swaps   chan *pendingSwap
	expired chan []expired
	closing sync.Once
	stop    chan struct{}
	stopped sync.WaitGroup
}

// An opened is the file, or why there is none at present.
type opened struct {
	*file
	err error
}

// Open opens a Store, and makes the file, and the folder it is in, if it is not there. It fails
// at once if another process has the file open. A change may take as long as timeout.
func Open(c Config, timeout time.Duration) (*Store, error) {
	if err := makeFolder(filepath.Dir(c.Path)); err != nil {
		return nil, err
	}
	f, err := openFile(c.Path, nil)
	if err != nil {
		return nil, err
	}
	s := &Store{
		config: c, timeout: timeout, start: time.Now(), behind: time.Until(f.changed),
		swaps: make(chan *pendingSwap, batchSize), expired: make(chan []expired, 16), stop: make(chan struct{}),
	}
	s.isNew.Store(f.isNew)
	s.current.Store(&opened{file: f})
	s.stopped.Go(s.write)
	s.stopped.Go(s.findExpired)
	return s, nil
}

// makeFolder makes a folder that is missing, but not those around it: a path with a typing error, or
// without its volume, would become a store that has forgotten everything.
func makeFolder(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil // openFile says what else is wrong with it
	}
	switch err := os.Mkdir(path, 0o700); {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("store.file.path: there is no folder %s to make %s in: correct the path, mount its volume, or make the folder", filepath.Dir(path), filepath.Base(path))
	case err != nil && !errors.Is(err, fs.ErrExist):
		return fmt.Errorf("make folder: %w", err)
	}
	return nil
}

// Swap implements dedup.Store. The claim of an ID that is not free writes nothing, and does not
// wait for those who do.
func (s *Store) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if seen == (driver.Version{}) {
		h, err := s.read(ctx, id)
		if err != nil {
			return driver.Entry{}, false, fmt.Errorf("swap entry: %w", err)
		}
		now := s.now()
		switch _, change := h.Swap(now, seen, next); change {
		case driver.Conflict:
			return h.Entry(id, now), false, nil
		case driver.Repeated:
			return driver.Entry{}, true, nil
		default:
		}
	}
	sw := &pendingSwap{id: id, digest: digestOf(id), seen: seen, next: next, done: make(chan struct{})}
	if err := s.do(ctx, sw); err != nil {
		return driver.Entry{}, false, fmt.Errorf("swap entry: %w", err)
	}
	return sw.found, sw.swapped, nil
}

// Get implements dedup.Store.
func (s *Store) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	h, err := s.read(ctx, id)
	if err != nil {
		return driver.Entry{}, fmt.Errorf("get entry: %w", err)
	}
	return h.Entry(id, s.now()), nil
}

// read returns what the ID has; nil if there is nothing.
func (s *Store) read(ctx context.Context, id driver.ID) (*driver.Stored, error) {
	f, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	h, err := f.get(id)
	if errors.Is(err, errMoved) { // the index will know where in a moment
		ctx, cancel := context.WithTimeout(ctx, s.timeout)
		defer cancel()
		if err := f.lock(ctx); err != nil {
			return nil, err
		}
		defer f.unlock()
		h, err = f.get(id)
	}
	return h, s.explain(err)
}

// begin is the first step of every call.
func (s *Store) begin(ctx context.Context) (*file, error) {
	if err := driver.CheckOpen(ctx, s.isClosed()); err != nil {
		return nil, err
	}
	current := s.current.Load()
	return current.file, current.err
}

// explain returns the error of a read.
func (s *Store) explain(err error) error {
	switch {
	case !errors.Is(err, boltErrors.ErrDatabaseNotOpen):
		return err
	case s.isClosed():
		return driver.NotApplied(driver.ErrClosed)
	default:
		return driver.NotApplied(s.failed(err))
	}
}

func (s *Store) isClosed() bool {
	select {
	case <-s.stop:
		return true
	default:
		return false
	}
}

// List implements dedup.Store. A cursor is the number of the last entry that was looked at.
// What is changed meanwhile gets a higher one.
func (s *Store) List(ctx context.Context, only driver.State, cursor string, limit int) (page []driver.Entry, next string, err error) {
	f, err := s.begin(ctx)
	if err != nil {
		return nil, "", fmt.Errorf("list entries: %w", err)
	}
	after, err := strconv.ParseUint(cursor, 10, 64)
	if cursor != "" && err != nil {
		return nil, "", fmt.Errorf("list entries: %w", driver.NotApplied(driver.ErrCursor))
	}
	err = recoverPanics(func() error {
		ctx, cancel := context.WithTimeout(ctx, s.timeout)
		defer cancel()
		tx, err := f.snapshot(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		c, now := tx.Bucket([]byte(bucketName)).Cursor(), s.now()
		k, v := c.Seek(key(after + 1))
		for ; k != nil && limit > 0; k, v = c.Next() {
			limit--
			after = binary.BigEndian.Uint64(k)
			if e := listed(after, v, now); e.State != driver.Free && (only == driver.Free || e.State == only) {
				page = append(page, e)
			}
		}
		if k != nil {
			next = strconv.FormatUint(after, 10)
		}
		return nil
	})
	if err != nil {
		return nil, "", fmt.Errorf("list entries: %w", s.explain(err))
	}
	return page, next, nil
}

// listed returns an entry as List does, and none if it isn't listed or can't be read.
func listed(number uint64, value []byte, now int64) driver.Entry {
	st, err := decode(number, value)
	if err != nil || !driver.IsListed(st.id) {
		return driver.Entry{}
	}
	e := st.Entry(st.id, now)
	if e.Size > driver.MaxListedData {
		e.Data = nil
	} else if st.check(number) != nil {
		return driver.Entry{}
	}
	e.Data = bytes.Clone(e.Data)
	return e
}

// Check implements dedup.Checker. It warns, once, of a file that is new, and of a clock that was set
// back while no process had the file.
func (s *Store) Check(context.Context) (warnings []string, err error) {
	if s.isNew.Swap(false) {
		warnings = append(warnings, fmt.Sprintf("%s is new, as it should be at the first start. If there was a file before, stop and put it back: without it, requests that were executed before may be executed again", s.config.Path))
	}
	if s.behind >= time.Second {
		warnings = append(warnings, fmt.Sprintf("the clock of this machine is %v behind the last change of %s: set it right and start again. What is recorded until then is forgotten that much too early after the next start, and may be executed again", s.behind.Round(time.Second), s.config.Path))
	}
	return warnings, nil
}

// Close implements dedup.Store. It waits for the transaction under way.
func (s *Store) Close() error {
	var err error
	s.closing.Do(func() {
		close(s.stop)
		s.stopped.Wait()
		if f := s.current.Load().file; f != nil {
			err = f.close()
		}
	})
	if err != nil {
		return fmt.Errorf("close %s: %w", s.config.Path, err)
	}
	return nil
}

// now is the present in milliseconds since 1970.
func (s *Store) now() int64 { return s.start.UnixMilli() + time.Since(s.start).Milliseconds() }

// errMoved: a commit has just put something else in the place of the entry.
var errMoved = fmt.Errorf("its entry is missing: %w", driver.ErrUnreadable)

// get returns what the ID has; nil if there is nothing.
func (f *file) get(id driver.ID) (h *driver.Stored, err error) {
	p := f.find(digestOf(id))
	if p.number == 0 {
		return nil, nil
	}
	err = recoverPanics(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			if h, err = load(tx, p.number); err == nil {
				h.Data = bytes.Clone(h.Data)
			}
			return err
		})
	})
	return h, err
}

// load returns an entry. Its data lies in the file, and is gone with tx.
func load(tx *bbolt.Tx, number uint64) (*driver.Stored, error) {
	v := tx.Bucket([]byte(bucketName)).Get(key(number))
	if v == nil {
		return nil, errMoved
	}
	st, err := decode(number, v)
	if err == nil {
		err = st.check(number)
	}
	if err != nil {
		return nil, err
	}
	return &st.Stored, nil
}
