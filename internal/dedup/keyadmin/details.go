package keyadmin

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"math"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// KeyDetails is what operators may learn of a key. Nothing of it was chosen by a client, but for
// Response.
type KeyDetails struct {
	ID        driver.ID      `json:"key_hash"`
	State     dedup.KeyState `json:"state"`
	Route     string         `json:"route,omitempty"`
	Replica   string         `json:"replica,omitempty"` // which executes it, or did
	Since     time.Time      `json:"since,omitzero"`    // claimed or, of a record, completed, by its clock
	Cause     string         `json:"cause,omitempty"`   // of an unknown outcome that was marked so, or of NotStored
	LeaseLeft Seconds        `json:"lease_left_seconds,omitempty"`
	TTLLeft   Seconds        `json:"ttl_left_seconds,omitempty"`
	Status    int            `json:"status,omitempty"`              // of the recorded response
	NotStored bool           `json:"response_not_stored,omitempty"` // it was not kept
	Size      int            `json:"size_bytes"`                    // as the store keeps it; parts count with their length
	Response  *Response      `json:"response,omitempty"`            // only where it is asked for
}

// A Response is a recorded response.
type Response struct {
	Header  dedup.Fields `json:"header,omitempty"`
	Trailer dedup.Fields `json:"trailer,omitempty"`
	Body    []byte       `json:"body"` // base64 in JSON
	// NotShown is the length of a body that is recorded in parts. Clients get it, and operators don't.
	NotShown int64 `json:"not_shown_bytes,omitempty"`
}

// details returns what an entry says.
func details(e driver.Entry, response bool) KeyDetails {
	k := KeyDetails{ID: e.ID, State: dedup.KeyStateOf(e.State), Size: e.Size, LeaseLeft: Seconds(e.Lease), TTLLeft: Seconds(e.TTL)}
	if e.State == driver.Free {
		return k
	}
	r, err := dedup.DecodeRecord(e.Data)
	if err != nil {
		if e.State == driver.Recorded {
			k.State = dedup.KeyUnreadable
		}
		return k
	}
	k.Route, k.Replica, k.Since, k.Cause = r.Route, r.Replica, r.Time, r.Cause
	k.Status, k.NotStored = r.Status, r.NotStored
	k.Size += int(r.Parts.Length)
	if response && e.State == driver.Recorded && !r.NotStored {
		k.Response = &Response{Header: r.Header, Trailer: r.Trailer, Body: r.Body, NotShown: r.Parts.Length}
	}
	return k
}

// Seconds is a duration that is seconds in JSON, to the millisecond.
type Seconds time.Duration

// MarshalJSON implements json.Marshaler.
func (s Seconds) MarshalJSON() ([]byte, error) {
	return json.Marshal(float64(time.Duration(s).Milliseconds()) / 1000)
}

// UnmarshalJSON implements json.Unmarshaler.
func (s *Seconds) UnmarshalJSON(b []byte) error {
	var n float64
	if err := json.Unmarshal(b, &n); err != nil {
		return err
	}
	*s = Seconds(math.Round(n*1000)) * Seconds(time.Millisecond)
	return nil
}

// ParseKeyHash reads the ID of an operation, which people know as its key_hash.
func ParseKeyHash(s string) (driver.ID, error) {
	if b, err := base64.RawURLEncoding.DecodeString(s); err != nil || len(b) != 32 {
		return "", errors.New("this is no key_hash: 43 characters of A-Z a-z 0-9 - _")
	}
	return driver.ID(s), nil
}
