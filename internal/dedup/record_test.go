package dedup_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// sampleRecords returns a response, a response that was not stored, and a claim.
func sampleRecords() map[string]*dedup.Record {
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
	for i := range 16 {
		full.Fingerprint[i], full.ReplayScope[i], notStored.Fingerprint[i] = byte(i), byte(0xe0+i), 0xab
	}
	return map[string]*dedup.Record{
		"full":       full,
		"not-stored": notStored,
		"claim": {
			Fingerprint: full.Fingerprint, ReplayScope: full.ReplayScope, Time: at,
			Route: "orders", Instance: "b", Cause: "timeout",
		},
	}
}

// equalRecords reports whether two records are equivalent. It treats nil and empty slices as equal.
func equalRecords(a, b *dedup.Record) bool {
	fields := func(a, b dedup.Fields) bool { return maps.EqualFunc(a, b, slices.Equal) }
	return a.NotStored == b.NotStored && a.Fingerprint == b.Fingerprint && a.ReplayScope == b.ReplayScope &&
		max(0, a.Time.UnixMilli()) == max(0, b.Time.UnixMilli()) && a.Cause == b.Cause &&
		a.Status == b.Status && a.Route == b.Route && a.Instance == b.Instance &&
		fields(a.Header, b.Header) && fields(a.Trailer, b.Trailer) && bytes.Equal(a.Body, b.Body)
}

func TestRecordsSurviveARoundTrip(t *testing.T) {
	for _, r := range sampleRecords() {
		wantRoundTrip(t, r)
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
	for name, r := range sampleRecords() {
		whole := r.Encode()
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

// withChecksum appends a valid checksum. It simulates a buggy or malicious writer.
func withChecksum(s string) []byte {
	return binary.BigEndian.AppendUint32([]byte(s), crc32.Checksum([]byte(s), crc32.MakeTable(crc32.Castagnoli)))
}

const (
	validRecord = "\x04\x28\xc8\x01\x32\x02ok"               // status 200, body "ok"
	maxUint64   = "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01" // 2^64-1
)

func TestUnknownItemsAreSkipped(t *testing.T) {
	for _, item := range []string{"", "\xf8\x07\x05", "\xfa\x07\x03new", "\xf9\x0712345678"} {
		r, err := dedup.DecodeRecord(withChecksum(validRecord[:1] + item + validRecord[1:] + item))
		if err != nil || !equalRecords(r, &dedup.Record{Status: 200, Body: []byte("ok")}) {
			t.Errorf("with the item %q: got %+v, %v; want status 200 and body ok", item, r, err)
		}
	}
}

func TestDecodeMalformedRecord(t *testing.T) {
	if _, err := dedup.DecodeRecord(withChecksum(validRecord)); err != nil {
		t.Fatal(err)
	}
	for name, s := range map[string]string{
		"unsupported version":    "\x05" + validRecord[1:],
		"tag 0":                  validRecord + "\x00\x00",
		"a tag without a value":  validRecord + "\x12",
		"a route of 2^64-1":      validRecord + "\x12" + maxUint64,
		"a number as the route":  validRecord + "\x10\x01",
		"a string as the status": validRecord + "\x2a\x01x",
		"status 1000":            "\x04\x28\xe8\x07",
		"status 2^64-1":          "\x04\x28" + maxUint64,
		"parts without a length": validRecord + "\x90\x01\x01",
		"unknown field code":     validRecord + "\x3a\x01\x7f",
		"truncated header":       validRecord + "\x3a\x03\x00\x01n",
		"truncated trailer":      validRecord + "\x42\x01\x02",
	} {
		wantUnreadable(t, name, withChecksum(s))
	}
}

// DecodeRecord's allocations must be proportional to the input length, regardless of the counts
// that the input declares.
func TestDecodeRecordLimitsAllocations(t *testing.T) {
	for name, s := range map[string]string{
		"long body":   "\x04\x32\xff\xff\xff\xff\x0f",
		"many values": "\x04\x3a\x81\x80\x40" + strings.Repeat("\x04", 1<<20) + "\x7f",
	} {
		b := withChecksum(s)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, err := dedup.DecodeRecord(b); !errors.Is(err, driver.ErrUnreadable) {
			t.Errorf("%s: got %v, want ErrUnreadable", name, err)
		}
		runtime.ReadMemStats(&after)
		if got, limit := after.TotalAlloc-before.TotalAlloc, uint64(100*len(b)+64<<10); got > limit {
			t.Errorf("%s: decoding %d bytes allocated %d bytes, want at most %d", name, len(b), got, limit)
		}
	}
}

// The decoded body shares memory with the input. Appending to the body must not overwrite the input
// bytes that follow it.
func TestAppendToDecodedBodyIsSafe(t *testing.T) {
	b := sampleRecords()["full"].Encode()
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
	r := sampleRecords()["full"]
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
	for _, r := range sampleRecords() {
		b := r.Encode()
		f.Add(b[:len(b)-4], uint16(200), int64(1), "n", "v", []byte("body"))
	}
	// Date and Content-Length may be derived only from their canonical spelling.
	for _, value := range []string{
		"Sun, 01 Mar 2026 12:34:56 GMT", "Mon, 01 Mar 2026 12:34:56 GMT", "sun, 01 mar 2026 12:34:56 GMT", "Sun, 01 Mar 2026 2:34:56 GMT",
		"Sun, 01 Mar 2026 12:34:56.5 GMT", "Sunday, 01-Mar-26 12:34:56 GMT", "Sat, 01 Jan 0000 00:00:00 GMT", "4", "04", "+4", "5", "",
	} {
		for _, at := range []int64{-1, 999, 1772368496789, 1 << 62} {
			f.Add([]byte("\x04\x08"+maxUint64), uint16(999), at, "Vary", value, []byte("body"))
		}
	}
	f.Fuzz(func(t *testing.T, raw []byte, status uint16, at int64, name, value string, body []byte) {
		for _, b := range [][]byte{raw, withChecksum(string(raw))} {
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
			Time: time.UnixMilli(at), Status: int(status) % 1000, Body: body, Route: name, Instance: value,
			Header:  dedup.Fields{name: {value, "", value}, value: {name}, "-": {}, "Date": {value}, "Content-Length": {value}},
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
