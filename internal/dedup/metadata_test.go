package dedup

import (
	"bytes"
	"testing"
	"time"
)

// Version 0.1.0 rejects any change to the record layout and may share a store with this version. A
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
