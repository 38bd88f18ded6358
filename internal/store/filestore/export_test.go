package filestore

import (
	"math"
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

// FailWrites simulates a broken disk by making all further writes to the open file fail.
func (s *Store) FailWrites() { _ = s.current.Load().raw.Close() }
