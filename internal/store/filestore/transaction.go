package filestore

import (
	"bytes"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"idemproxy/internal/store/driver"
)

// spareRoom is left free on the disk by what grows, and twice that by new IDs, in bytes.
const spareRoom = 256 << 10

// A transaction changes the file.
type transaction struct {
	*bbolt.Tx
	file    *file
	entries *bbolt.Bucket
	now     int64
	maxSize int64
	grown   int64            // bytes that it needs
	changed map[digest]place // what the index does not know yet
	err     error            // of writing
}

// commit applies the first n swaps of a batch, as many as fit together, and removes old
// entries.
func (s *Store) commit(f *file, batch []*pendingSwap, old []expired) (n int, err error) {
	err = recoverPanics(func() error {
		tx, err := f.db.Begin(true)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		t := transaction{Tx: tx, file: f, entries: tx.Bucket([]byte(bucketName)), now: s.now(), maxSize: int64(s.config.MaxSize), changed: map[digest]place{}}
		t.entries.FillPercent = 0.9 // most entries are put at the end
		for n < len(batch) && t.swap(batch[n]) {
			n++
		}
		for _, e := range old {
			if p := t.find(e.digest); p.number == e.number {
				t.replace(e.digest, p, place{}, nil)
			}
		}
		if t.err != nil || len(t.changed) == 0 {
			return t.err
		}
		id := tx.ID()
		f.committing <- struct{}{}
		defer f.unlock()
		if err := tx.Commit(); err != nil {
			return err
		}
		f.transaction = id
		f.update(t.changed)
		return nil
	})
	return n, err
}

// swap applies a swap. It reports false, and has done nothing, if there is no room for it
// beside the others.
func (t *transaction) swap(sw *pendingSwap) bool {
	sw.found, sw.swapped, sw.err = driver.Entry{}, false, nil
	old := t.find(sw.digest)
	var before *driver.Stored
	if old.number != 0 && t.now < old.expiry {
		var err error
		if before, err = load(t.Tx, old.number); err != nil {
			sw.fail(driver.NotApplied(err))
			return true
		}
	}
	then, change := before.Swap(t.now, sw.seen, sw.next)
	sw.swapped = change != driver.Conflict
	switch change {
	case driver.Conflict:
		sw.found = before.Entry(sw.id, t.now)
		sw.found.Data = bytes.Clone(sw.found.Data)
	case driver.Repeated:
	case driver.Removed:
		t.replace(sw.digest, old, place{}, nil)
	case driver.Put:
		number := t.file.last + 1
		value := encode(number, sw.id, then)
		if err := t.grow(len(value), before, then); err != nil {
			if t.grown > 0 && errors.Is(err, driver.ErrFull) {
				return false
			}
			sw.fail(driver.NotApplied(err))
			return true
		}
		t.file.last = number
		t.replace(sw.digest, old, place{number, then.Expiry}, value)
	}
	return true
}

// grow makes sure that an entry fits the file and its disk, or fails with driver.ErrFull: a
// commit that fails for want of room costs a look at the whole file. One of a new ID must not
// make the file larger than the store's bound. What needs more room than before leaves some for
// what does not, such as renewals and removals.
func (t *transaction) grow(size int, old *driver.Stored, next driver.Stored) error {
	need := t.grown + int64(size) + 2*pageSize
	if t.grown == 0 {
		need += 8 * pageSize // of the tree above the entries
	}
	end, spare := t.Size()+need, int64(0)
	switch {
	case old == nil:
		spare = 2 * spareRoom
	case len(next.Data) > len(old.Data):
		spare = spareRoom
	}
	stats := t.file.db.Stats() // of the last transaction, whose pending pages are free by now
	if free := int64(stats.FreePageN+stats.PendingPageN) * pageSize; free < 2*(need+spare) {
		if old == nil && t.maxSize > 0 {
			if end > t.maxSize {
				return fmt.Errorf("the file has its max_size: %w", driver.ErrFull)
			}
			spare = min(spare, t.maxSize-end)
		}
		if err := t.file.extend(t.Size(), end+spare, t.maxSize); err != nil {
			return err
		}
	}
	t.grown = need
	return nil
}

// find returns the place of an ID, as this transaction has left it.
func (t *transaction) find(d digest) place {
	if p, ok := t.changed[d]; ok {
		return p
	}
	return t.file.find(d)
}

// replace puts an entry, or nothing, in the place of an old one. The first error stays in t.err.
func (t *transaction) replace(d digest, old, next place, value []byte) {
	var err error
	n := t.entries.Sequence()
	if old.number != 0 {
		err = t.entries.Delete(key(old.number))
		n--
	}
	if next.number != 0 {
		err = errors.Join(err, t.entries.Put(key(next.number), value))
		n++
	}
	if n != t.entries.Sequence() {
		err = errors.Join(err, t.entries.SetSequence(n))
	}
	if old != next {
		t.changed[d] = next
	}
	t.err = errors.Join(t.err, err)
}
