package dedup

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"time"
	"unsafe"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A Record is what is stored of an operation: who executes it and, once it has ended, its
// response. It is the Data of an Entry; the entry's State says which of the two it is.
type Record struct {
	Fingerprint policy.Fingerprint
	ReplayScope policy.ReplayScope
	Route       string // the rule's name
	Replica     string // the name of the replica that executes it; may be empty
	// Time is when the key was claimed or, of a response, when that was complete: by the
	// replica's clock, to the millisecond.
	Time  time.Time
	Lease time.Duration // of a claim: how long its lease lives from each renewal
	Cause string        // of an unknown outcome, or of a response that was not kept: why, for people
	Metadata

	// The response. It begins with a status.
	Status int
	// NotStored says that the response was not kept. Header, Trailer and Body are then empty.
	NotStored bool
	Trace     TraceID
	Header    Fields // end-to-end headers only
	Trailer   Fields
	Body      []byte // empty if it is in parts
	Parts     Parts
}

// Fields are header fields: the values of each name in their order. The order of the names
// is not kept, since net/http doesn't know it.
type Fields map[string][]string

// A TraceID names the span of an execution: 16 bytes of its trace and 8 of its own, as W3C
// Trace Context has them. Zeros mean that it was not traced.
type TraceID [24]byte

// The layout of a record. Numbers are unsigned varints (encoding/binary), strings have
// their length in front, and names are sorted:
//
//	'I' 'D' 'R'  recordVersion  policy.FingerprintVersion  flags
//	fingerprint (32 bytes)  replay scope (32 bytes)
//	time (ms since 1970)  lease (ms)  route  replica  cause
//	status  trace (24 bytes, if a flag says so)  header  trailer  body
//	number of parts, their length, their CRC-32C (if a flag says so)
//	CRC-32C of all before (4 bytes, big endian)
//
// where header and trailer are the number of names, then each name, the number of its
// values, and the values. No byte of a value is changed or interpreted. The header also
// carries the Metadata.
const (
	recordMagic   = "IDR"
	recordVersion = 3 // 1 and 2 were never released

	flagNotStored = 1
	flagTraced    = 2
	flagInParts   = 4

	recordPrefix = len(recordMagic) + 3
	recordMin    = recordPrefix + len(policy.Fingerprint{}) + len(policy.ReplayScope{}) + crc32.Size
)

// Encode returns the record's bytes. Equal records have equal bytes.
func (r *Record) Encode() []byte {
	b := make([]byte, 0, recordMin+64+len(r.Route)+len(r.Replica)+r.Header.size()+r.Trailer.size()+len(r.Body))
	flags := byte(0)
	if r.NotStored {
		flags |= flagNotStored
	}
	if r.Trace != (TraceID{}) {
		flags |= flagTraced
	}
	if r.Parts.Count > 0 {
		flags |= flagInParts
	}
	b = append(b, recordMagic...)
	b = append(b, recordVersion, policy.FingerprintVersion, flags)
	b = append(b, r.Fingerprint[:]...)
	b = append(b, r.ReplayScope[:]...)
	b = binary.AppendUvarint(b, uint64(max(0, r.Time.UnixMilli())))
	b = binary.AppendUvarint(b, uint64(r.Lease.Milliseconds()))
	b = appendPart(b, r.Route)
	b = appendPart(b, r.Replica)
	b = appendPart(b, r.Cause)
	b = binary.AppendUvarint(b, uint64(r.Status))
	if flags&flagTraced != 0 {
		b = append(b, r.Trace[:]...)
	}
	b = r.Header.appendTo(b, &r.Metadata)
	b = r.Trailer.appendTo(b, &Metadata{})
	b = binary.AppendUvarint(b, uint64(len(r.Body)))
	b = append(b, r.Body...)
	if r.Parts.Count > 0 {
		b = binary.AppendUvarint(b, uint64(r.Parts.Count))
		b = binary.AppendUvarint(b, uint64(r.Parts.Length))
		b = binary.AppendUvarint(b, uint64(r.Parts.Sum))
	}
	return binary.BigEndian.AppendUint32(b, checksum(b))
}

// DecodeRecord reads a record's bytes. What is no whole record of this version is
// driver.ErrUnreadable. Body is a part of b.
func DecodeRecord(b []byte) (*Record, error) {
	switch {
	case len(b) < recordMin || string(b[:len(recordMagic)]) != recordMagic:
		return nil, fmt.Errorf("decode record of %d bytes: not a record: %w", len(b), driver.ErrUnreadable)
	case b[3] != recordVersion:
		return nil, fmt.Errorf("decode record: its version is %d, and this program knows %d: %w", b[3], recordVersion, driver.ErrUnreadable)
	case b[4] != policy.FingerprintVersion:
		return nil, fmt.Errorf("decode record: the version of its fingerprint is %d, and this program knows %d: %w", b[4], policy.FingerprintVersion, driver.ErrUnreadable)
	case b[5]&^(flagNotStored|flagTraced|flagInParts) != 0:
		return nil, fmt.Errorf("decode record: unknown flags %#x: %w", b[5], driver.ErrUnreadable)
	case binary.BigEndian.Uint32(b[len(b)-crc32.Size:]) != checksum(b[:len(b)-crc32.Size]):
		return nil, fmt.Errorf("decode record: its checksum differs: %w", driver.ErrUnreadable)
	}
	r := &Record{NotStored: b[5]&flagNotStored != 0}
	d := decoder{rest: b[recordPrefix : len(b)-crc32.Size]}
	copy(r.Fingerprint[:], d.take(uint64(len(r.Fingerprint))))
	copy(r.ReplayScope[:], d.take(uint64(len(r.ReplayScope))))
	r.Time = time.UnixMilli(int64(d.number())).UTC()
	r.Lease = time.Duration(d.number()) * time.Millisecond
	r.Route, r.Replica, r.Cause = d.text(), d.text(), d.text()
	status := d.number()
	if b[5]&flagTraced != 0 {
		copy(r.Trace[:], d.take(uint64(len(r.Trace))))
	}
	r.Header = d.fields()
	maps.DeleteFunc(r.Header, func(name string, values []string) bool { return len(values) == 0 && r.parseName(name) })
	r.Trailer = d.fields()
	r.Body = d.take(d.number())
	if b[5]&flagInParts != 0 {
		r.Parts = Parts{Count: int(d.number()), Length: int64(d.number()), Sum: uint32(d.number())}
		d.failed = d.failed || r.Parts.Count <= 0 || r.Parts.Length <= 0
	}
	if d.failed || len(d.rest) > 0 || status > 999 {
		return nil, fmt.Errorf("decode record: its contents don't add up: %w", driver.ErrUnreadable)
	}
	r.Status = int(status)
	return r, nil
}

// size is at least the number of bytes that appendTo appends, but for very many fields.
func (f Fields) size() int {
	n := 8
	for name, values := range f {
		n += len(name) + 8
		for _, v := range values {
			n += len(v) + 4
		}
	}
	return n
}

// Names returns the names, sorted.
func (f Fields) Names() []string {
	names := make([]string, 0, len(f))
	for name := range f {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func (f Fields) appendTo(b []byte, m *Metadata) []byte {
	names := m.appendNames(make([]string, 0, 16))
	for name := range f {
		names = append(names, name)
	}
	slices.Sort(names)
	b = binary.AppendUvarint(b, uint64(len(names)))
	for _, name := range names {
		b = appendPart(b, name)
		b = binary.AppendUvarint(b, uint64(len(f[name])))
		for _, v := range f[name] {
			b = appendPart(b, v)
		}
	}
	return b
}

// A decoder reads from the front of rest. Once it has failed it only returns zeros.
type decoder struct {
	rest   []byte
	failed bool
}

func (d *decoder) take(n uint64) []byte {
	if d.failed || n > uint64(len(d.rest)) {
		d.failed = true
		return nil
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) number() uint64 {
	n, size := binary.Uvarint(d.rest)
	if d.failed || size <= 0 {
		d.failed = true
		return 0
	}
	d.rest = d.rest[size:]
	return n
}

// text shares the record's bytes, which nobody changes.
func (d *decoder) text() string {
	b := d.take(d.number())
	return unsafe.String(unsafe.SliceData(b), len(b)) //nolint:gosec // see Store
}

func (d *decoder) fields() Fields {
	n := d.count()
	if n == 0 {
		return nil
	}
	f := make(Fields, min(n, 64)) // n is only what the bytes say
	var room []string             // for values: most names have one
	for last := ""; n > 0; n-- {
		name := d.text()
		if len(f) > 0 && name <= last { // unsorted or twice: nothing that Encode writes
			d.failed = true
		}
		count := d.count()
		if count > len(room) {
			room = make([]string, max(count, min(n, 64)))
		}
		values := room[:count:count]
		for i := range values {
			values[i] = d.text()
		}
		if d.failed {
			return nil
		}
		f[name], last, room = values, name, room[count:]
	}
	return f
}

// count reads how many things follow. Each takes a byte at least, so that a count beyond
// the bytes that are left is none.
func (d *decoder) count() int {
	n := d.number()
	if n > uint64(len(d.rest)) {
		d.failed = true
		return 0
	}
	return int(n)
}

func checksum(b []byte) uint32 { return updateChecksum(0, b) }

func updateChecksum(sum uint32, b []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), b)
}

// notStored is the record without the response.
func (r *Record) notStored(cause string) *Record {
	small := *r
	small.NotStored, small.Cause = true, cause
	small.Header, small.Trailer, small.Body, small.Parts = nil, nil, nil, Parts{}
	return &small
}

// Matches reports whether a request is the one that was recorded. A rule that compares no
// fingerprints takes every request for it.
func (r *Record) Matches(f policy.Fingerprint) bool {
	return f == r.Fingerprint || f == policy.Fingerprint{} || r.Fingerprint == policy.Fingerprint{}
}

// inReplayScope reports whether a request with the given replay scope may see the response.
func (r *Record) inReplayScope(s policy.ReplayScope) bool {
	return s == policy.ReplayScope{} || s == r.ReplayScope
}

// appendPart appends a length-prefixed string.
func appendPart(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}
