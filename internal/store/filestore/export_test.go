package filestore

import (
	"encoding/binary"
	"errors"
	"math"
	"os"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"idemproxy/internal/store/driver"
)

// Plant appends an entry with a mismatched checksum to the file at path. The file must not be open
// in any store.
func Plant(path string, id driver.ID, raw []byte) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.Update(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte(bucketName))
		last, _ := b.Cursor().Last()
		number := uint64(1)
		if last != nil {
			number += uint64(last[7]) | uint64(last[6])<<8
		}
		head := encode(number, id, driver.Stored{State: driver.Recorded, Token: driver.NewToken(), Expiry: math.MaxInt64})
		if err := b.SetSequence(b.Sequence() + 1); err != nil {
			return err
		}
		return b.Put(key(number), append(head, raw...))
	})
}

// Expire makes the entries with the given IDs expired. The file must not be open in any store. It
// is compacted, so that it has no free pages.
func Expire(path string, ids []driver.ID) error {
	old, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer old.Close()
	if err := os.Remove(path); err != nil {
		return err
	}
	db, err := bbolt.Open(path, 0o600, nil)
	if err != nil {
		return err
	}
	defer db.Close()
	db.AllocSize = 0
	return old.View(func(from *bbolt.Tx) error {
		return db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucket([]byte(bucketName))
			if err != nil {
				return err
			}
			return from.Bucket([]byte(bucketName)).ForEach(func(k, v []byte) error {
				number := binary.BigEndian.Uint64(k)
				e, err := decode(number, v)
				if slices.Contains(ids, e.id) {
					e.Expiry = 1
				}
				return errors.Join(err, b.Put(k, encode(number, e.id, e.Stored)), b.SetSequence(b.Sequence()+1))
			})
		})
	})
}

// SetMaxIDs sets the capacity of the index. It must be called before the first swap.
func (s *Store) SetMaxIDs(n int64) { s.maxIDs = n }

// FailWrites simulates a broken disk by making all further writes to the open file fail.
func (s *Store) FailWrites() { _ = s.current.Load().raw.Close() }
