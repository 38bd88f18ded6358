// Package filestore implements a durable store in a local bbolt file, for use by a single process.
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
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	boltErrors "go.etcd.io/bbolt/errors"

	"idemproxy/internal/budget"
	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
)

// Store is a driver.Store backed by a file. Every change is synced before it is acknowledged or
// becomes visible, so it survives a crash or power failure, provided that the disk honors fsync.
//
// Concurrent changes share one commit and one sync. Expired entries are deleted in the background
// and their space is reused, but the file never shrinks.
//
// Each call returns its own copy of Data, which the caller may overwrite.
//
// Adjusting the wall clock has no effect while the process runs. Adjusting it between runs
// lengthens or shortens all remaining leases and TTLs.
type Store struct {
	config      Config
	timeout     time.Duration
	maxIDs      int64 // number of entries at which new IDs are rejected
	start       time.Time
	clockBehind time.Duration // how far the clock was behind the file's modification time at Open
	isNew       atomic.Bool   // true if Open created the file and Check has not yet warned about it
	current     atomic.Pointer[fileState]
	swaps       chan *pendingSwap
	expired     chan []expiredEntry
	ctx         context.Context // canceled by Close
	cancel      context.CancelFunc
	stopped     sync.WaitGroup
}

// Callers find these optional interfaces by type assertion, which would miss a renamed method.
var (
	_ driver.Checker = (*Store)(nil)
	_ driver.Meter   = (*Store)(nil)
)

// fileState holds either the open file or an error that explains why the file is unavailable.
type fileState struct {
	*file
	err error
}

// Open opens the store, creating the file and its parent directory if necessary. It fails
// immediately if another process has the file open. The timeout applies to each store operation.
func Open(c Config, timeout time.Duration) (*Store, error) {
	if err := makeDir(filepath.Dir(c.Path)); err != nil {
		return nil, err
	}
	start := time.Now()
	f, err := openFile(c.Path, nil, start.UnixMilli())
	if err != nil {
		return nil, err
	}
	s := &Store{
		config: c, timeout: timeout, maxIDs: indexCapacity(), start: start, clockBehind: f.modTime.Sub(start),
		swaps: make(chan *pendingSwap, batchSize), expired: make(chan []expiredEntry, 16),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.isNew.Store(f.isNew)
	s.current.Store(&fileState{file: f})
	s.stopped.Go(s.writeLoop)
	s.stopped.Go(s.expireLoop)
	return s, nil
}

// OpenReadOnly opens an existing file without changing it, so every write fails. It fails if an
// instance has the file open, and no instance can open the file until the store is closed.
func OpenReadOnly(c Config, timeout time.Duration) (*Store, error) {
	s := &Store{config: c, timeout: timeout, start: time.Now()}
	f := &file{committing: make(chan struct{}, 1)}
	err := recoverPanics(func() (err error) {
		f.db, err = bbolt.Open(c.Path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockWait})
		if err != nil {
			return err
		}
		return f.loadIndex(c.Path, s.now())
	})
	if err != nil {
		_ = f.close()
		return nil, openError(c.Path, err)
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.current.Store(&fileState{file: f})
	return s, nil
}

// makeDir creates the directory if it is missing. It deliberately does not create missing parents,
// so that a mistyped path or an unmounted volume causes an error instead of an empty store.
func makeDir(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil // openFile reports any other problem
	}
	switch err := os.Mkdir(path, 0o700); {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("store.file.path: directory %s does not exist, so %s cannot be created in it; correct the path, mount the volume, or create the directory", filepath.Dir(path), filepath.Base(path))
	case err != nil && !errors.Is(err, fs.ErrExist):
		return fmt.Errorf("create directory: %w", err)
	}
	return nil
}

// Swap implements driver.Store. An attempt to claim an ID that already has an entry only reads the
// file, so it does not wait for the writer goroutine.
func (s *Store) Swap(
	ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry,
) (driver.Entry, bool, error) {
	if expected == (driver.Version{}) {
		stored, err := s.read(ctx, id)
		if err != nil {
			return driver.Entry{}, false, err
		}
		now := s.now()
		_, change := stored.Swap(now, expected, next)
		switch change {
		case driver.Conflict:
			return stored.Entry(id, now), false, nil
		case driver.Repeated:
			return driver.Entry{}, true, nil
		default:
		}
	}
	sw := &pendingSwap{id: id, digest: digestOf(id), expected: expected, next: next, done: make(chan struct{})}
	if err := s.submit(ctx, sw); err != nil {
		return driver.Entry{}, false, err
	}
	return sw.found, sw.swapped, nil
}

// Get implements driver.Store.
func (s *Store) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	stored, err := s.read(ctx, id)
	return stored.Entry(id, s.now()), err
}

// read returns the entry for id, or nil if there is none.
func (s *Store) read(ctx context.Context, id driver.ID) (*driver.Stored, error) {
	f, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := f.get(id, budget.Allocate)
	if errors.Is(err, errMoved) { // wait for the current commit to update the index
		ctx, cancel := context.WithTimeout(ctx, s.timeout)
		defer cancel()
		if err := f.lock(ctx); err != nil {
			return nil, err
		}
		defer f.unlock()
		stored, err = f.get(id, func(n int) []byte { return make([]byte, 0, n) }) // don't keep the writer waiting
	}
	return stored, s.readError(err)
}

// begin returns the open file. It returns an error if the store is closed or unavailable, or if ctx
// is done.
func (s *Store) begin(ctx context.Context) (*file, error) {
	if err := driver.CheckOpen(ctx, s.ctx.Err() != nil); err != nil {
		return nil, err
	}
	current := s.current.Load()
	return current.file, current.err
}

// readError converts bbolt's error for a closed database to an error that wraps
// driver.ErrNotApplied. It returns other errors unchanged.
func (s *Store) readError(err error) error {
	switch {
	case !errors.Is(err, boltErrors.ErrDatabaseNotOpen):
		return err
	case s.ctx.Err() != nil:
		return driver.NotApplied(driver.ErrClosed)
	default:
		return driver.NotApplied(s.failed(err))
	}
}

// skipsPerRead is the number of skipped successes that count as one entry toward the limit of a
// page. They must count, because a long read transaction keeps the file from growing.
const skipsPerRead = 16

// List implements driver.Store. Entries are numbered in the order in which they were written, and
// the cursor is the number of the last entry examined. An entry that changes during the iteration
// gets a higher number, so it may be returned again.
func (s *Store) List(
	ctx context.Context, filter driver.Filter, cursor string, limit int,
) (page []driver.Entry, next string, err error) {
	f, err := s.begin(ctx)
	if err != nil {
		return nil, "", err
	}
	after, err := strconv.ParseUint(cursor, 10, 64)
	if cursor != "" && err != nil {
		return nil, "", driver.NotApplied(driver.ErrInvalidCursor)
	}

	err = s.view(ctx, f, func(entries *bbolt.Bucket) error {
		c := entries.Cursor()
		now := s.now()
		k, v := c.Seek(key(after + 1))
		for read, skipped := 0, 0; k != nil && read+skipped/skipsPerRead < limit; k, v = c.Next() {
			after = binary.BigEndian.Uint64(k)
			if filter.Skips(markOf(after, v)) {
				skipped++
				continue
			}
			read++
			if e := listedEntry(after, v, now, filter.MaxData()); filter.Selects(e.State) {
				page = append(page, e)
			}
		}
		if k != nil {
			next = strconv.FormatUint(after, 10)
		}
		return nil
	})
	return page, next, s.readError(err)
}

// view calls read with the entries of a snapshot of f.
func (s *Store) view(ctx context.Context, f *file, read func(entries *bbolt.Bucket) error) error {
	return recoverPanics(func() error {
		ctx, cancel := context.WithTimeout(ctx, s.timeout)
		defer cancel()
		tx, err := f.snapshot(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		return read(tx.Bucket([]byte(bucketName)))
	})
}

var errHasKey = errors.New("the file has a key")

// HasNoKeys reports whether the whole file can be read, and holds only internal or expired entries.
// Unlike List, it doesn't skip corrupt entries.
func (s *Store) HasNoKeys(ctx context.Context) bool {
	f, err := s.begin(ctx)
	if err != nil {
		return false
	}
	err = s.view(ctx, f, func(entries *bbolt.Bucket) error {
		return entries.ForEach(func(k, v []byte) error {
			st, err := decode(binary.BigEndian.Uint64(k), v)
			if err == nil && driver.IsListed(st.id) && st.Alive(s.now()) {
				return errHasKey
			}
			return err
		})
	})
	return err == nil
}

// listedEntry decodes an entry for List. It returns the zero Entry if the entry is internal or
// corrupt.
func listedEntry(number uint64, value []byte, now int64, maxData int) driver.Entry {
	st, err := decode(number, value)
	if err != nil || !driver.IsListed(st.id) {
		return driver.Entry{}
	}
	e := st.Entry(st.id, now)
	if e.Size > maxData {
		e.Data = nil
	} else if st.check(number) != nil {
		return driver.Entry{}
	}
	e.Data = bytes.Clone(e.Data)
	return e
}

// Check implements driver.Checker. The first call warns if the file was just created. Every call
// warns if the system clock was set back since the previous run.
func (s *Store) Check(context.Context) (warnings []driver.Warning, err error) {
	if s.isNew.Swap(false) {
		warnings = append(warnings, driver.Warning{Text: fmt.Sprintf("%s was created, which is expected on the first start. If the file existed before, stop the proxy and restore the file, or completed requests may be executed again", s.config.Path)})
	}
	if s.clockBehind >= time.Second {
		warnings = append(warnings, driver.Warning{Text: fmt.Sprintf("the system clock is %v behind the modification time of %s; correct the clock and restart the proxy. Records written before the correction will expire early by that amount, so their requests may be executed again", setting.FormatRounded(s.clockBehind), s.config.Path)})
	}
	return warnings, nil
}

// Usage implements driver.Meter. Space inside the file that can be reused counts as unused.
func (s *Store) Usage() []driver.Usage {
	f := s.current.Load().file
	var ids, size, free int64
	if f == nil || nil != recoverPanics(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			stats := f.db.Stats()
			ids = int64(tx.Bucket([]byte(bucketName)).Sequence())
			size = tx.Size()
			free = int64(stats.FreeAlloc)
			return nil
		})
	}) {
		return nil
	}
	usage := []driver.Usage{{Limit: "index", Used: ids, Max: max(s.maxIDs, 1), Remedy: "give the container more memory"}}
	if s.config.MaxSize > 0 {
		usage = append(usage, driver.Usage{Limit: "max_size", InBytes: true, Used: size - free, Max: int64(s.config.MaxSize), Remedy: "raise store.file.max_size"})
	}
	var disk syscall.Statfs_t
	if syscall.Statfs(s.config.Path, &disk) == nil {
		usage = append(usage, driver.Usage{Limit: "disk", InBytes: true, Used: size - free, Max: size + int64(disk.Bavail*uint64(disk.Bsize)), Remedy: "add space to the disk that holds store.file.path"})
	}
	return usage
}

// Close implements driver.Store. It waits for the current transaction to finish.
func (s *Store) Close() error {
	s.cancel()
	s.stopped.Wait()
	if f := s.current.Load().file; f != nil {
		if err := f.close(); err != nil {
			return fmt.Errorf("close %s: %w", s.config.Path, err)
		}
	}
	return nil
}

// now returns the Unix time in milliseconds. It is derived from the monotonic clock, so adjustments
// to the wall clock do not affect it.
func (s *Store) now() int64 { return s.start.UnixMilli() + time.Since(s.start).Milliseconds() }

// errMoved means that the index points to a missing entry, normally because a concurrent commit has
// just replaced the entry.
var errMoved = fmt.Errorf("indexed entry is missing: %w", driver.ErrUnreadable)

// get returns a copy of the entry for id, or nil if there is none. For large data, it calls
// allocate, which may block. No transaction is open then, because one can block the writer and all
// other readers.
func (f *file) get(id driver.ID, allocate func(n int) []byte) (*driver.Stored, error) {
	buffer := []byte{}
	for {
		p := f.find(digestOf(id))
		if p.number == 0 {
			return nil, nil
		}
		stored, size, err := f.copyEntry(p.number, buffer)
		if stored != nil || err != nil {
			return stored, err
		}
		buffer = allocate(size)
	}
}

// copyEntry returns the entry with the given number, with its Data appended to buffer. If Data is
// large and exceeds the capacity of buffer, copyEntry returns only its size.
func (f *file) copyEntry(number uint64, buffer []byte) (copied *driver.Stored, size int, err error) {
	err = recoverPanics(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			stored, err := load(tx, number)
			if err != nil {
				return err
			}
			size = len(stored.Data)
			if size < budget.LargeAllocation || size <= cap(buffer) {
				stored.Data = append(buffer, stored.Data...)
				copied = stored
			}
			return nil
		})
	})
	return copied, size, err
}

// load returns the entry with the given number. Its Data is memory-mapped and valid only until tx
// ends.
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
