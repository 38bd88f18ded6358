package filestore

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"idemproxy/internal/store/driver"
)

// bucketName names the only bucket of the file, and the version of its layout. Its keys are
// running numbers (8 bytes); each change of an ID is a new entry at the end, which is never
// changed, and removes the old one. So what is written together lies together, and what is
// read under a number is always the same. The bucket's sequence is how many entries there are.
// An entry is (numbers are big-endian):
//
//	4  CRC-32C of its number and of the rest of the header
//	4  CRC-32C of the data
//	1  state
//	8  end of the lease, in ms since 1970 by the wall clock
//	8  expiry, the same
//	1  length of the token, and the token
//	2  length of the ID, and the ID
//	   data
const (
	bucketName  = "entries 1"
	headerFixed = 4 + 4 + 1 + 8 + 8 + 1 + 2
)

// A decoded is an entry as it was read.
type decoded struct {
	driver.Stored
	id  driver.ID
	sum uint32 // of the data
}

func key(number uint64) []byte { return binary.BigEndian.AppendUint64(nil, number) }

func encode(number uint64, id driver.ID, h driver.Stored) []byte {
	b := make([]byte, 4, headerFixed+len(h.Token)+len(id)+len(h.Data))
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(h.Data, castagnoli()))
	b = append(b, byte(h.State))
	b = binary.BigEndian.AppendUint64(b, uint64(h.LeaseEnd))
	b = binary.BigEndian.AppendUint64(b, uint64(h.Expiry))
	b = append(append(b, byte(len(h.Token))), h.Token...)
	b = append(binary.BigEndian.AppendUint16(b, uint16(len(id))), id...)
	binary.BigEndian.PutUint32(b, headerSum(number, b))
	return append(b, h.Data...)
}

// decode reads the header of an entry. Its data is a part of b, and unchecked.
func decode(number uint64, b []byte) (decoded, error) {
	if len(b) >= headerFixed {
		idAt := headerFixed + int(b[25])
		if len(b) >= idAt {
			end := idAt + int(binary.BigEndian.Uint16(b[idAt-2:]))
			if len(b) >= end && headerSum(number, b[:end]) == binary.BigEndian.Uint32(b) {
				return decoded{
					Stored: driver.Stored{
						State:    driver.State(b[8]),
						LeaseEnd: int64(binary.BigEndian.Uint64(b[9:])),
						Expiry:   int64(binary.BigEndian.Uint64(b[17:])),
						Token:    driver.Token(b[26 : idAt-2]),
						Data:     b[end:],
					},
					id:  driver.ID(b[idAt:end]),
					sum: binary.BigEndian.Uint32(b[4:]),
				}, nil
			}
		}
	}
	return decoded{}, fmt.Errorf("entry %d is damaged: %w", number, driver.ErrUnreadable)
}

// check reports whether the data is what was written.
func (d decoded) check(number uint64) error {
	if crc32.Checksum(d.Data, castagnoli()) != d.sum {
		return fmt.Errorf("the data of entry %d is damaged: %w", number, driver.ErrUnreadable)
	}
	return nil
}

func headerSum(number uint64, header []byte) uint32 {
	return crc32.Update(crc32.Checksum(key(number), castagnoli()), castagnoli(), header[4:])
}

func castagnoli() *crc32.Table { return crc32.MakeTable(crc32.Castagnoli) }
