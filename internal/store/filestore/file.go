package filestore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	boltErrors "go.etcd.io/bbolt/errors"

	"idemproxy/internal/store/driver"
)

const (
	lockWait = 100 * time.Millisecond // for a process that is just closing the file
	growth   = 1 << 20                // by which the file grows at least, in bytes
	pageSize = 4096                   // of most machines; only for estimates
)

// A file is the open file and what is in memory of it.
type file struct {
	index
	db          *bbolt.DB
	raw         *os.File  // the same file
	last        uint64    // number of the last entry; only for the writer, as what follows
	transaction int       // number of the last one that is on disk
	written     int64     // up to here the disk has room for the file
	isNew       bool      // there was none, or an empty one
	changed     time.Time // when the file was last written to before it was opened, by the wall clock

	// committing is full from the first write of a commit until the index tells the same as the
	// file. Meanwhile a new transaction may see what is not on disk yet.
	committing chan struct{}
}

// openFile opens the file at path. Without before it may make one; else the file must hold
// all that before had.
func openFile(path string, before *file) (f *file, err error) {
	f = &file{committing: make(chan struct{}, 1)}
	err = recoverPanics(func() error {
		err := f.read(path)
		f.isNew = errors.Is(err, fs.ErrNotExist)
		if err != nil && (before != nil || !f.isNew) {
			return err
		}
		if before != nil && f.transaction < before.transaction {
			return fmt.Errorf("it has lost changes: %w", driver.ErrUnreadable)
		}
		return f.open(path, before == nil)
	})
	switch {
	case err == nil:
		return f, nil
	case errors.Is(err, boltErrors.ErrTimeout):
		err = fmt.Errorf("%s is in use by another process: one process can have it at a time", path)
	case errors.Is(err, driver.ErrUnreadable), errors.Is(err, boltErrors.ErrInvalid), errors.Is(err, boltErrors.ErrChecksum), errors.Is(err, boltErrors.ErrVersionMismatch):
		err = fmt.Errorf("%s is damaged, or not a file of this version: put a good copy in its place, or move it away and accept that the requests in it may be executed again: %w", path, err)
	default:
		err = fmt.Errorf("open %s: %w", path, err)
	}
	_ = f.close()
	return nil, err
}

// read reads the index. It opens the file for reading only: to write, bbolt looks at all pages
// in a goroutine of its own, where a damaged one would end the process.
func (f *file) read(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.IsDir() {
		return errors.New("it is a folder; the path must name a file in it, which is made")
	}
	f.changed = info.ModTime()
	if info.Size() == 0 {
		return fmt.Errorf("it is empty: %w", fs.ErrNotExist)
	}
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockWait, NoStatistics: true})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bbolt.Tx) error {
		f.transaction = tx.ID()
		if info.Size() < tx.Size() {
			return fmt.Errorf("it has lost its end: %w", driver.ErrUnreadable)
		}
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if string(name) != bucketName {
				return fmt.Errorf("it has a bucket %.20q: %w", name, driver.ErrUnreadable)
			}
			err := b.ForEach(f.add)
			if n := f.size(); err == nil && n != b.Sequence() {
				err = fmt.Errorf("it has %d IDs, and had %d: %w", n, b.Sequence(), driver.ErrUnreadable)
			}
			return err
		})
	})
}

// add takes an entry of the file into the index.
func (f *file) add(k, v []byte) error {
	if len(k) != 8 {
		return fmt.Errorf("a key has %d bytes: %w", len(k), driver.ErrUnreadable)
	}
	f.last = binary.BigEndian.Uint64(k)
	e, err := decode(f.last, v)
	if err != nil {
		return err
	}
	f.put(digestOf(e.id), place{f.last, e.Expiry})
	return nil
}

// open opens the file for writing. Its first commit also brings to disk what a killed process,
// or a failed write, had left in the system's memory.
func (f *file) open(path string, isNew bool) (err error) {
	f.db, err = bbolt.Open(path, 0o600, &bbolt.Options{
		Timeout: lockWait, FreelistType: bbolt.FreelistMapType, NoFreelistSync: true,
		OpenFile: func(path string, flag int, mode os.FileMode) (_ *os.File, err error) {
			if !isNew {
				flag &^= os.O_CREATE
			}
			f.raw, err = os.OpenFile(path, flag, mode)
			return f.raw, err
		},
	})
	if err != nil {
		return err
	}
	f.db.AllocSize = 0 // extend does that
	info, err := f.raw.Stat()
	if err != nil {
		return err
	}
	f.written = info.Size()
	err = f.db.Update(func(tx *bbolt.Tx) error {
		if f.transaction != 0 && tx.ID() != f.transaction+1 {
			return boltErrors.ErrTimeout // somebody else had it in between
		}
		f.transaction = tx.ID()
		_, err := tx.CreateBucketIfNotExists([]byte(bucketName))
		return err
	})
	if err != nil {
		return err
	}
	return syncDir(filepath.Dir(path)) // or a power cut may take the file's name
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

func (f *file) close() error {
	if f.db == nil {
		if f.raw != nil {
			_ = f.raw.Close() // bbolt has given up in a panic
		}
		return nil
	}
	return f.db.Close()
}

// lock keeps commits from beginning, once the one under way has ended, until unlock.
func (f *file) lock(ctx context.Context) error {
	select {
	case f.committing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return driver.NotApplied(ctx.Err())
	}
}

func (f *file) unlock() { <-f.committing }

// snapshot begins to read what is on disk.
func (f *file) snapshot(ctx context.Context) (*bbolt.Tx, error) {
	if err := f.lock(ctx); err != nil {
		return nil, err
	}
	defer f.unlock()
	tx, err := f.db.Begin(false)
	if err == nil && tx.ID() != f.transaction {
		_ = tx.Rollback()
		return nil, boltErrors.ErrDatabaseNotOpen // a commit has failed, and it will be closed
	}
	return tx, err
}

// isUnchanged reports whether a failed commit has left no trace.
func (f *file) isUnchanged() bool {
	return nil == recoverPanics(func() error {
		tx, err := f.snapshot(context.Background())
		if err == nil {
			err = tx.Rollback()
		}
		return err
	})
}

// extend makes the disk keep room for the file, which uses size bytes, up to end. It takes more
// at once, but not beyond maxSize.
func (f *file) extend(size, end, maxSize int64) error {
	if end <= f.written {
		return nil
	}
	more := end + growth
	if end <= maxSize {
		more = min(more, maxSize)
	}
	err := f.writeZeros(max(f.written, size), more)
	if isFull(err) {
		err = f.writeZeros(max(f.written, size), end)
	}
	if isFull(err) {
		return fmt.Errorf("%w: %w", driver.ErrFull, err)
	}
	return err
}

func (f *file) writeZeros(from, to int64) error {
	if _, err := f.raw.WriteAt(make([]byte, to-from), from); err != nil {
		return err
	}
	if err := f.raw.Sync(); err != nil {
		return err
	}
	f.written = to
	return nil
}

// isFull reports whether there was no room on the disk.
func isFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

// recoverPanics calls fn. It returns the panics as errors by which bbolt, and the memory it maps,
// say that the file is damaged.
func recoverPanics(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", driver.ErrUnreadable, p)
		}
	}()
	return fn()
}
