package dedup_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// goldenRecords returns the contents of testdata/record-*.bin. The files were written by an
// independent implementation of the layout in record.go. Every future version must be able to read
// them.
func goldenRecords() map[string]*dedup.Record {
	at := time.Date(2026, 3, 1, 12, 34, 56, 789e6, time.UTC)
	full := &dedup.Record{
		Time: at, Status: 201, Route: "payments", Instance: "idemproxy-7d9f-x2x",
		Header: dedup.Fields{
			"Content-Type":   {"application/octet-stream"},
			"Content-Length": {"256"},
			"Set-Cookie":     {"a=1; Path=/, Secure", "b=2; Expires=Wed, 21 Oct 2026 07:28:00 GMT", "a=1; Path=/, Secure"},
			"X-Binary":       {"\x01\t\x80\xff ä"},
			"X-Empty":        {""},
			"X-None":         {},
			"x-lower-Case":   {" spaces stay "},
		},
		Trailer: dedup.Fields{"Grpc-Status": {"0"}, "X-Checksum": {"one", "", "three"}},
		Body:    allBytes(),
	}
	notStored := &dedup.Record{NotStored: true, Time: at, Status: 507, Route: "orders"}
	for i := range 32 {
		full.Fingerprint[i], full.ReplayScope[i], notStored.Fingerprint[i] = byte(i), byte(0xe0+i), 0xab
	}
	return map[string]*dedup.Record{
		"record-full.bin":       full,
		"record-not-stored.bin": notStored,
		"record-claim.bin": {
			Fingerprint: full.Fingerprint, ReplayScope: full.ReplayScope, Time: at, Lease: 30 * time.Second,
			Route: "orders", Instance: "b", Cause: "timeout",
		},
		"record-traced.bin": {
			Time: time.UnixMilli(0).UTC(), Status: 200, Route: "orders",
			Body: []byte("ok"),
		},
	}
}

func golden(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// equalRecords reports whether two records are equivalent. It treats nil and empty slices as equal.
func equalRecords(a, b *dedup.Record) bool {
	fields := func(a, b dedup.Fields) bool { return maps.EqualFunc(a, b, slices.Equal) }
	return a.NotStored == b.NotStored && a.Fingerprint == b.Fingerprint && a.ReplayScope == b.ReplayScope &&
		a.Time.UnixMilli() == b.Time.UnixMilli() && a.Lease == b.Lease && a.Cause == b.Cause &&
		a.Status == b.Status && a.Route == b.Route && a.Instance == b.Instance &&
		fields(a.Header, b.Header) && fields(a.Trailer, b.Trailer) && bytes.Equal(a.Body, b.Body)
}

func TestRecordIsGolden(t *testing.T) {
	for name, want := range goldenRecords() {
		b := golden(t, name)
		got, err := dedup.DecodeRecord(bytes.Clone(b))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if !equalRecords(got, want) {
			t.Errorf("%s decodes to\n%+v, want\n%+v", name, got, want)
		}
		if encoded := want.Encode(); !bytes.Equal(encoded, b) && name != "record-traced.bin" { // only 0.2.0 writes a trace
			t.Errorf("%s: encodes to\n%q, want\n%q", name, encoded, b)
		}
	}
	files, err := filepath.Glob(filepath.Join("testdata", "record-*.bin"))
	if err != nil || len(files) != len(goldenRecords()) {
		t.Errorf("found golden files %v (error %v), want exactly those in goldenRecords", files, err)
	}
}

// wantUnreadable checks that decoding b fails with ErrUnreadable.
func wantUnreadable(t *testing.T, what string, b []byte) {
	t.Helper()
	if r, err := dedup.DecodeRecord(b); !errors.Is(err, driver.ErrUnreadable) || r != nil {
		t.Errorf("%s: decodes to %+v, %v; want ErrUnreadable", what, r, err)
	}
}

func TestDecodeCorruptRecord(t *testing.T) {
	for name := range goldenRecords() {
		whole := golden(t, name)
		for n := range whole {
			wantUnreadable(t, name+" truncated", bytes.Clone(whole[:n]))
			wantUnreadable(t, name+" without its beginning", bytes.Clone(whole[n+1:]))
			for bit := range 8 {
				b := bytes.Clone(whole)
				b[n] ^= 1 << bit
				wantUnreadable(t, name+" with one bit flipped", b)
			}
		}
		wantUnreadable(t, name+" with a trailing byte", append(bytes.Clone(whole), 0))
		wantUnreadable(t, name+" twice", append(bytes.Clone(whole), whole...))
	}
	wantUnreadable(t, "nil", nil)
	for _, foreign := range []string{"", `{"status":200}`, "IDR", "OK", strings.Repeat("\x00", 100), strings.Repeat("IDR\x01\x01\x00", 20)} {
		wantUnreadable(t, foreign, []byte(foreign))
	}
}

// withChecksum returns an encoded record that consists of head, a dummy fingerprint and replay
// scope, rest, and a valid checksum. It simulates a buggy or malicious writer.
func withChecksum(head, rest string) []byte {
	b := []byte(head + strings.Repeat("\x11", 64) + rest)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}

func TestDecodeMalformedRecord(t *testing.T) {
	const (
		head      = "IDR\x03\x01\x00"
		start     = "\x00\x00\x00\x00\x00\xc8\x01"             // time, lease, route, instance, cause, status 200
		good      = start + "\x00\x00\x02ok"                   // no header, no trailer, body "ok"
		maxUint64 = "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01" // 2^64-1
	)
	if r, err := dedup.DecodeRecord(withChecksum(head, good)); err != nil || string(r.Body) != "ok" || r.Status != 200 {
		t.Fatalf("valid record: got %+v, %v; want status 200 and body ok", r, err)
	}
	for name, b := range map[string][]byte{
		"wrong magic":                     withChecksum("IDX\x03\x01\x00", good),
		"unsupported version":             withChecksum("IDR\x04\x01\x00", good),
		"unsupported fingerprint version": withChecksum("IDR\x03\x02\x00", good),
		"flag 4":                          withChecksum("IDR\x03\x01\x04", good),
		"a route of 2^64-1":               withChecksum(head, "\x00\x00"+maxUint64+"\x00\x00\x00\x00"),
		"truncated trace":                 withChecksum("IDR\x03\x01\x02", start+strings.Repeat("t", 23)),
		"status 1000":                     withChecksum(head, "\x00\x00\x00\x00\x00\xe8\x07\x00\x00\x00"),
		"a byte after the body":           withChecksum(head, good+"\x00"),
		"nothing after the prefix":        withChecksum(head, ""),
		"truncated body":                  withChecksum(head, start+"\x00\x00\x03ok"),
		"a body of 2^64-1":                withChecksum(head, start+"\x00\x00"+maxUint64+"ok"),
		"unterminated varint":             withChecksum(head, strings.Repeat("\xff", 5)),
		"varint of 11 bytes":              withChecksum(head, strings.Repeat("\xff", 10)+"\x01"+good[1:]),
		"2^64-1 names":                    withChecksum(head, start+maxUint64),
		"a name of 2^64-1 values":         withChecksum(head, start+"\x01\x01n"+maxUint64+"\x00\x00"),
		"name count too high":             withChecksum(head, start+"\x03\x01n\x00"),
		"value count too high":            withChecksum(head, start+"\x01\x01n\x03\x01v"),
		"duplicate name":                  withChecksum(head, start+"\x02\x01n\x01\x01a\x01n\x01\x01b\x00\x00"),
		"names out of order":              withChecksum(head, start+"\x02\x01n\x00\x01m\x00\x00\x00"),
	} {
		t.Run(name, func(t *testing.T) { wantUnreadable(t, name, b) })
	}
}

// DecodeRecord's allocations must be proportional to the input length, regardless of the counts
// that the input declares.
func TestDecodeRecordLimitsAllocations(t *testing.T) {
	const start = "\x00\x00\x00\x00\x00\xc8\x01"
	filler := strings.Repeat("\x00", 1<<20)
	for name, rest := range map[string]string{
		"short input, many names":  start + "\xff\xff\xff\xff\x0f",
		"short input, many values": start + "\x01\x01n\xff\xff\xff\xff\x0f",
		"many names":               start + "\xff\xff\x3f" + filler,
		"many values":              start + "\x01\x01n\xff\xff\x3f" + filler,
	} {
		b := withChecksum("IDR\x03\x01\x00", rest)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, err := dedup.DecodeRecord(b); !errors.Is(err, driver.ErrUnreadable) {
			t.Errorf("%s: got %v, want ErrUnreadable", name, err)
		}
		runtime.ReadMemStats(&after)
		if got, limit := after.TotalAlloc-before.TotalAlloc, uint64(32*len(b)+64<<10); got > limit {
			t.Errorf("%s: decoding %d bytes allocated %d bytes, want at most %d", name, len(b), got, limit)
		}
	}
}

// The decoded body shares memory with the input. Appending to the body must not overwrite the input
// bytes that follow it.
func TestAppendToDecodedBodyIsSafe(t *testing.T) {
	b := golden(t, "record-full.bin")
	r, err := dedup.DecodeRecord(b)
	if err != nil {
		t.Fatal(err)
	}
	before := bytes.Clone(b)
	if r.Body = append(r.Body, "more"...); !bytes.Equal(b, before) {
		t.Error("appending to the body modified the encoded record")
	}
}

func TestRecordEncodingIsDeterministic(t *testing.T) {
	r := goldenRecords()["record-full.bin"]
	first := r.Encode()
	for range 50 {
		if !bytes.Equal(r.Encode(), first) {
			t.Fatal("Encode returned different bytes for the same record")
		}
	}
}

// FuzzRecord checks that DecodeRecord never panics, and that both decoded and generated records
// survive a round trip.
func FuzzRecord(f *testing.F) {
	for name := range goldenRecords() {
		b := golden(f, name)
		f.Add(b, b[70:len(b)-4], uint16(200), int64(1), "n", "v", []byte("body"))
	}
	f.Add([]byte("IDR"), []byte("\x00\x00\x00\x00\x00\xc8\x01\x02\x01n\x01\x01a\x01n\x01\x01b\x00\x00"), uint16(100), int64(-1), "", "", []byte(nil))
	f.Add([]byte{}, []byte("\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x00\x00\x00\x00\x00\x00\x00\x00"), uint16(200), int64(0), "", "", []byte(nil)) // the time overflows
	f.Add([]byte{}, []byte("\x80\x00\xc8\x01\x00\x00\x00"), uint16(999), int64(1<<62), "\x00", "\xff", allBytes())
	f.Fuzz(func(t *testing.T, raw, rest []byte, status uint16, at int64, name, value string, body []byte) {
		for _, b := range [][]byte{raw, withChecksum("IDR\x03\x01\x00", string(rest)), withChecksum("IDR\x03\x01\x01", string(rest)), withChecksum("IDR\x03\x01\x02", string(rest))} {
			r, err := dedup.DecodeRecord(b)
			if err != nil {
				if !errors.Is(err, driver.ErrUnreadable) {
					t.Errorf("got %v, want ErrUnreadable", err)
				}
				continue
			}
			wantRoundTrip(t, r)
		}
		wantRoundTrip(t, &dedup.Record{
			Fingerprint: policy.Fingerprint{byte(status)}, ReplayScope: policy.ReplayScope{1: byte(at)},
			Time: time.UnixMilli(max(0, at)), Status: int(status) % 1000, Body: body, Route: name, Instance: value,
			Header:  dedup.Fields{name: {value, "", value}, value: {name}, "-": {}},
			Trailer: dedup.Fields{value: {value}},
		})
	})
}

func wantRoundTrip(t *testing.T, r *dedup.Record) {
	t.Helper()
	first := r.Encode()
	again, err := dedup.DecodeRecord(bytes.Clone(first))
	if err != nil || !equalRecords(r, again) {
		t.Errorf("%+v decodes to %+v, %v", r, again, err)
		return
	}
	if second := again.Encode(); !bytes.Equal(first, second) {
		t.Errorf("%q was re-encoded as %q", first, second)
	}
}
