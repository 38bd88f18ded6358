package dedup

import (
	"bytes"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// The previous version rejects any change to the record layout and may share a store with this one. A
// record with metadata must therefore be encoded like a plain record with extra header fields that
// have no values.
func TestMetadataIsEncodedAsEmptyHeaderFields(t *testing.T) {
	meta := metadata{hold: time.Minute, slot: quotaSlot{".live.q", 7}, redirect: redirectLink{"a", "b"}}
	got := (&Record{Status: 307, Header: Fields{"Location": {"/b"}}, metadata: meta}).Encode()
	plain := (&Record{Status: 307, Header: Fields{
		"Location": {"/b"}, ":hold=60000": nil, ":quota=.live.q": nil, ":bucket=7": nil, ":from=a": nil, ":to=b": nil,
	}}).Encode()
	if !bytes.Equal(got, plain) {
		t.Errorf("encoded as\n%q, want\n%q", got, plain)
	}
	if r, err := DecodeRecord(got); err != nil || r.metadata != meta || len(r.Header) != 1 {
		t.Errorf("DecodeRecord = %+v, %v; want the original metadata and one header", r, err)
	}
}

func TestRequestInfoIsEncodedAsEmptyHeaderFields(t *testing.T) {
	for _, reference := range []string{"A-1", "0", "a=b=", "=", ":hold=1", "é ü"} {
		meta := metadata{Request: policy.RequestInfo{
			Method: "POST", Path: "/a=b", RequestID: "0", Reference: reference, ReferenceUnreliable: true, ReferenceSource: "json:/ref",
		}}
		got := (&Record{metadata: meta}).Encode()
		plain := (&Record{Header: Fields{
			":method=POST": nil, ":path=/a=b": nil, ":request=0": nil, ":ref=" + reference: nil, ":inexact=1": nil, ":source=json:/ref": nil,
		}}).Encode()
		if !bytes.Equal(got, plain) {
			t.Errorf("encoded as\n%q, want\n%q", got, plain)
		}
		if r, err := DecodeRecord(got); err != nil || r.metadata != meta || len(r.Header) != 0 {
			t.Errorf("DecodeRecord = %+v, %v; want the reference %q and no headers", r, err, reference)
		}
	}
}

// A record may have no metadata, and a later version may write items that this one does not know.
func TestMetadataOfOtherVersionsIsZero(t *testing.T) {
	for _, header := range []Fields{nil, {":future=1": nil, ":reference=a": nil}} {
		if r, err := DecodeRecord((&Record{Header: header}).Encode()); err != nil || r.metadata != (metadata{}) || len(r.Header) != 0 {
			t.Errorf("DecodeRecord with the fields %v = %+v, %v; want no metadata and no headers", header, r, err)
		}
	}
}

// A record that expired before the unknown outcome would have let a retry execute.
func TestResolvedClaimWithoutMetadataKeepsItsExpiration(t *testing.T) {
	unknown := driver.Entry{State: driver.Unknown, TTL: time.Hour, Data: (&Record{Time: time.Now()}).Encode()}
	if e, err := ResolvedEntry(unknown, LostResponse(time.Now())); err != nil || e.TTL != unknown.TTL {
		t.Errorf("got TTL %v and error %v, want %v", e.TTL, err, unknown.TTL)
	}
}
