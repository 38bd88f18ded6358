package dedup

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"slices"
	"time"
	"unsafe"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A Record is the stored form of an operation. It holds the claim while the operation runs and the
// response afterward. An encoded Record is stored as the Data of a driver.Entry, and the entry's
// State indicates whether it is a claim or a response.
type Record struct {
	Fingerprint policy.Fingerprint
	ReplayScope policy.ReplayScope
	Route       string // the rule's name
	Instance    string // name of the executing instance; may be empty
	// Time is when the key was claimed or, in a response record, when the request completed. It
	// comes from the executing instance's clock and has millisecond precision.
	Time  time.Time
	Lease time.Duration // lease duration; set only in claims, and read only by version 0.2.0
	Cause Cause
	metadata

	// The remaining fields describe the response. Status is 0 in a claim.
	Status int
	// NotStored reports that the response was not stored. If it is true, Header, Trailer, and Body
	// are empty.
	NotStored bool
	Header    Fields // end-to-end headers only
	Trailer   Fields
	Body      []byte // empty if the body is stored in parts
	Parts     Parts
}

// A Cause says why an outcome is unknown or a response was not stored. Its value is stored and shown to
// operators. Callers define their own causes, which are opaque to the ledger.
type Cause string

// Causes that change how the ledger treats a record. Their values are part of the stored format.
const (
	causeLost     Cause = "resolved by an operator; the actual status is unknown" // see LostResponse
	causeRestored Cause = "restored"                                              // see RestoredEntry
)

// Fields maps header field names to their values, like http.Header. The order of values is
// preserved, but the order of names is not.
type Fields map[string][]string

// Records are encoded as follows. Numbers are unsigned varints (encoding/binary), strings are
// length-prefixed, and field names are sorted:
//
//	'I' 'D' 'R'  recordVersion  policy.FingerprintVersion  flags
//	fingerprint (32 bytes)  replay scope (32 bytes)
//	time (Unix ms)  lease (ms)  route  instance  cause
//	status  trace (24 bytes, only with flagTraced)  header  trailer  body
//	part count, total length, CRC-32C (only with flagInParts)
//	CRC-32C of all preceding bytes (4 bytes, big-endian)
//
// The header and the trailer each consist of the number of names, followed by each name, its number
// of values, and the values. Values are stored verbatim. The header also carries the metadata.
const (
	recordMagic   = "IDR"
	recordVersion = 3 // versions 1 and 2 were never shipped

	flagNotStored = 1
	flagTraced    = 2 // set only by version 0.2.0
	flagInParts   = 4

	recordPrefix = len(recordMagic) + 3
	recordMin    = recordPrefix + len(policy.Fingerprint{}) + len(policy.ReplayScope{}) + crc32.Size
)

// Encode returns the binary encoding of r. The encoding is deterministic.
func (r *Record) Encode() []byte {
	b := make([]byte, 0, 1024) // on the stack; most records fit, apart from their body
	flags := byte(0)
	if r.NotStored {
		flags |= flagNotStored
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
	b = appendPart(b, r.Instance)
	b = appendPart(b, string(r.Cause))
	b = binary.AppendUvarint(b, uint64(r.Status))
	b = r.Header.appendTo(b, r.appendNames(make([]string, 0, 16)))
	b = r.Trailer.appendTo(b, nil)
	b = binary.AppendUvarint(b, uint64(len(r.Body)))
	const maxSuffix = 3*binary.MaxVarintLen64 + crc32.Size
	out := append(append(make([]byte, 0, len(b)+len(r.Body)+maxSuffix), b...), r.Body...)
	if r.Parts.Count > 0 {
		out = binary.AppendUvarint(out, uint64(r.Parts.Count))
		out = binary.AppendUvarint(out, uint64(r.Parts.Length))
		out = binary.AppendUvarint(out, uint64(r.Parts.Sum))
	}
	return binary.BigEndian.AppendUint32(out, checksum(out))
}

// DecodeRecord decodes the output of Encode. If b is corrupt or has an unsupported version, the
// error wraps driver.ErrUnreadable. The record shares memory with b, which must not be modified
// afterward.
func DecodeRecord(b []byte) (*Record, error) {
	switch {
	case len(b) < recordMin || string(b[:len(recordMagic)]) != recordMagic:
		return nil, fmt.Errorf("decode record of %d bytes: not a record: %w", len(b), driver.ErrUnreadable)
	case b[3] != recordVersion:
		return nil, fmt.Errorf("decode record: unsupported version %d (want %d): %w", b[3], recordVersion, driver.ErrUnreadable)
	case b[4] != policy.FingerprintVersion:
		return nil, fmt.Errorf("decode record: unsupported fingerprint version %d (want %d): %w", b[4], policy.FingerprintVersion, driver.ErrUnreadable)
	case b[5]&^(flagNotStored|flagTraced|flagInParts) != 0:
		return nil, fmt.Errorf("decode record: unknown flags %#x: %w", b[5], driver.ErrUnreadable)
	case binary.BigEndian.Uint32(b[len(b)-crc32.Size:]) != checksum(b[:len(b)-crc32.Size]):
		return nil, fmt.Errorf("decode record: checksum mismatch: %w", driver.ErrUnreadable)
	}
	r := &Record{NotStored: b[5]&flagNotStored != 0}
	d := decoder{rest: b[recordPrefix : len(b)-crc32.Size]}
	copy(r.Fingerprint[:], d.take(uint64(len(r.Fingerprint))))
	copy(r.ReplayScope[:], d.take(uint64(len(r.ReplayScope))))
	r.Time = time.UnixMilli(int64(min(d.number(), math.MaxInt64))).UTC()
	r.Lease = milliseconds(d.number())
	r.Route, r.Instance, r.Cause = d.text(), d.text(), Cause(d.text())
	status := d.number()
	if b[5]&flagTraced != 0 {
		d.take(24)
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
		return nil, fmt.Errorf("decode record: malformed contents: %w", driver.ErrUnreadable)
	}
	r.Status = int(status)
	return r, nil
}

// milliseconds converts a stored number to a duration, saturating instead of overflowing.
func milliseconds(n uint64) time.Duration {
	return time.Duration(min(n, uint64(math.MaxInt64/time.Millisecond))) * time.Millisecond
}

// appendTo appends the encoding of f to b. It includes the given names as fields without values.
func (f Fields) appendTo(b []byte, names []string) []byte {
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

// A decoder reads the fields of an encoded record in order. After a failure, all methods return
// zero values.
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

// text reads a length-prefixed string without copying it.
func (d *decoder) text() string {
	b := d.take(d.number())
	return unsafe.String(unsafe.SliceData(b), len(b)) //nolint:gosec // store entries are never modified
}

func (d *decoder) fields() Fields {
	n := d.count()
	if n == 0 {
		return nil
	}
	f := make(Fields, min(n, 64)) // n is untrusted, so cap the size hint
	var buf []string              // shared backing array; most names have a single value
	for last := ""; n > 0; n-- {
		name := d.text()
		if len(f) > 0 && name <= last { // Encode never writes unsorted or duplicate names
			d.failed = true
		}
		count := d.count()
		if count > len(buf) {
			buf = make([]string, max(count, min(n, 64)))
		}
		values := buf[:count:count]
		for i := range values {
			values[i] = d.text()
		}
		if d.failed {
			return nil
		}
		f[name], last, buf = values, name, buf[count:]
	}
	return f
}

// count reads the length of a list. Each element takes at least one byte, so a count that exceeds
// the remaining bytes is invalid.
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

// notStored returns a copy of r that is marked as not stored and has no headers, trailers, or body.
func (r *Record) notStored(cause Cause) *Record {
	small := *r
	small.NotStored, small.Cause = true, cause
	small.Header, small.Trailer, small.Body, small.Parts = nil, nil, nil, Parts{}
	return &small
}

// Matches reports whether f is the fingerprint of the recorded request. A zero fingerprint, which
// means that fingerprinting is disabled, matches any fingerprint.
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
