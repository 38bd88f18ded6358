package dedup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"strconv"
	"strings"
	"time"

	"idemproxy/internal/store/driver"
)

// This file reads the records of idemproxy 0.3.0. Delete it in 0.5.0, together with Record.scopeV3,
// and replace the call of getChallenge with its first Get.
//
// Numbers are unsigned varints, and strings are length-prefixed:
//
//	v3Prefix  flags  fingerprint (32 bytes)  replay scope (32 bytes)
//	time (Unix ms)  lease (ms)  route  instance  cause  status  header  trailer  body
//	part count, total length, CRC-32C (only with v3InParts)
//
// The header and the trailer each consist of the number of names, followed by each name, its number
// of values, and the values. A header name of the form ":key=value" holds metadata.
const (
	v3Prefix    = "IDR\x03\x01"
	v3NotStored = 1
	v3InParts   = 4
)

func isV3(b []byte) bool { return bytes.HasPrefix(b, []byte(v3Prefix)) }

// decodeV3 decodes a record without its checksum into r, and reports whether it is well-formed.
func (r *Record) decodeV3(b []byte) bool {
	d := decoder{rest: b}
	d.take(uint64(len(v3Prefix)))
	flags := d.number()
	r.NotStored = flags&v3NotStored != 0
	copy(r.Fingerprint[:], d.take(sha256.Size)) // the current digests are prefixes of the old ones
	r.scopeV3 = d.take(sha256.Size)
	copy(r.ReplayScope[:], r.scopeV3)
	var lease time.Duration
	for _, item := range []any{&r.Time, &lease, &r.Route, &r.Instance, (*string)(&r.Cause), &r.Status} {
		d.item(item)
	}
	r.Header, r.Trailer, r.Body = d.fieldsV3(), d.fieldsV3(), d.take(d.number())
	if flags&v3InParts != 0 {
		r.Parts = Parts{Count: int(d.number()), Length: int64(d.number()), Sum: uint32(d.number())}
	}
	r.extractMetadataV3()
	return !d.failed && len(d.rest) == 0 && r.Parts.Count >= 0 && flags&^(v3NotStored|v3InParts) == 0
}

func (d *decoder) fieldsV3() Fields {
	f := Fields{}
	for names := d.number(); names > 0 && !d.failed; names-- {
		name := d.text()
		f[name] = nil
		for values := d.number(); values > 0 && !d.failed; values-- {
			f[name] = append(f[name], d.text())
		}
	}
	return f
}

// extractMetadataV3 moves the metadata from r.Header to its fields.
func (r *Record) extractMetadataV3() {
	m := map[string]string{}
	for name := range r.Header {
		if item, ok := strings.CutPrefix(name, ":"); ok {
			key, value, _ := strings.Cut(item, "=")
			m[key] = value
			delete(r.Header, name)
		}
	}
	number := func(key string) int64 {
		n, _ := strconv.ParseInt(m[key], 10, 64) // a missing item is 0
		return n
	}
	r.hold, r.ttl = time.Duration(number("hold"))*time.Millisecond, time.Duration(number("ttl"))*time.Millisecond
	r.evidence = number("evidence")
	r.slot = quotaSlot{quota: driver.ID(m["quota"]), bucket: number("bucket")}
	r.redirect = redirectLink{from: driver.ID(m["from"]), to: driver.ID(m["to"])}
	r.Request.Method, r.Request.Path, r.Request.RequestID = m["method"], m["path"], m["request"]
	r.Request.Reference, r.Request.ReferenceSource, r.Request.ReferenceUnreliable = m["ref"], m["source"], m["inexact"] != ""
}

// getChallenge returns the challenge for a redirect's credentials. 0.3.0 derived its ID from the longer
// replay scope, and either version may have handled the hop.
func (l *Ledger) getChallenge(ctx context.Context, root driver.Entry, redirect *Record) (driver.Entry, error) {
	e, err := l.store.Get(ctx, challengeID(root, redirect.ReplayScope[:]))
	if err == nil && e.State == driver.Free && redirect.scopeV3 != nil {
		return l.store.Get(ctx, challengeID(root, redirect.scopeV3))
	}
	return e, err
}
