package dedup

import (
	"cmp"
	"context"
	"encoding/json"
	"math"
	"time"
)

// KeyState is what a key is to people.
type KeyState string

// States of a key.
const (
	KeyFree       KeyState = "free"
	KeyInProgress KeyState = "in-progress"
	KeyUnknown    KeyState = "unknown" // marked so, or a claim whose lease has ended
	KeyCompleted  KeyState = "completed"
	// KeyUnreadable: a record that can't be read, for lack of an encryption key or of another
	// version's knowledge.
	KeyUnreadable KeyState = "unreadable"
)

// KeyStates returns the states that keys can be listed by.
func KeyStates() []KeyState {
	return []KeyState{KeyInProgress, KeyUnknown, KeyCompleted, KeyUnreadable}
}

// inStore is the state of the entries that a key in this state has; Free stands for all.
func (s KeyState) inStore() State {
	switch s {
	case KeyInProgress:
		return Claimed
	case KeyUnknown:
		return Unknown
	case KeyCompleted, KeyUnreadable:
		return Recorded
	default:
		return Free
	}
}

// keyState is what an entry in this state is to people.
func (s State) keyState() KeyState {
	return [...]KeyState{Free: KeyFree, Claimed: KeyInProgress, Unknown: KeyUnknown, Recorded: KeyCompleted}[s]
}

// A KeyStatus is what a client may learn of a key of its own without sending the request again.
type KeyStatus struct {
	State     KeyState  `json:"state"`                         // KeyFree, KeyInProgress, KeyUnknown or KeyCompleted
	Status    int       `json:"status,omitempty"`              // of the recorded response
	Completed time.Time `json:"completed_at,omitzero"`         // when that was complete, by the replica's clock
	NotStored bool      `json:"response_not_stored,omitempty"` // it was not kept, and won't be replayed
}

// Status returns the state of a key, following its redirects to the last hop.
//
// Access is decided by the rule that recorded the response, which ruleNamed looks
// up. If ruleNamed returns nil, as it does after a route was renamed, rule decides.
// A response bound to other credentials reads as free. Status does not call
// replay_auth, so under such a rule it reveals only the state.
func (l *Ledger) Status(ctx context.Context, rule *Rule, ruleNamed func(string) *Rule, scope Scope, key Key, header Header) (ID, KeyStatus, *Rejection) {
	id := scope.ID(key)
	e, err := lastHop(ctx, l.store, id)
	if err != nil {
		return id, KeyStatus{}, unavailable(err).Rejection
	}
	if e.State != Recorded {
		return e.ID, KeyStatus{State: l.stateOf(e).keyState()}, nil
	}
	record, err := DecodeRecord(e.Data)
	if err != nil {
		return e.ID, KeyStatus{}, unavailable(err).Rejection
	}
	owner := ruleNamed(record.Route)
	rule = cmp.Or(owner, rule)
	switch credentials := rule.ReplayScope(id, header, scope.subject); {
	case !record.inReplayScope(credentials):
		return e.ID, KeyStatus{State: KeyFree}, nil
	case rule.ReplayAuth.URL != "", owner == nil && credentials != record.ReplayScope:
		return e.ID, KeyStatus{State: KeyCompleted}, nil
	}
	return e.ID, KeyStatus{KeyCompleted, record.Status, record.Time, record.NotStored}, nil
}

// KeyDetails is what operators may learn of a key. Nothing of it was chosen by a client, but for
// Response.
type KeyDetails struct {
	ID        ID        `json:"key_hash"`
	State     KeyState  `json:"state"`
	Route     string    `json:"route,omitempty"`
	Replica   string    `json:"replica,omitempty"` // which executes it, or did
	Since     time.Time `json:"since,omitzero"`    // claimed or, of a record, completed, by its clock
	Cause     string    `json:"cause,omitempty"`   // of an unknown outcome that was marked so, or of NotStored
	LeaseLeft Seconds   `json:"lease_left_seconds,omitempty"`
	TTLLeft   Seconds   `json:"ttl_left_seconds,omitempty"`
	Status    int       `json:"status,omitempty"`              // of the recorded response
	NotStored bool      `json:"response_not_stored,omitempty"` // it was not kept
	Size      int       `json:"size_bytes"`                    // as the store keeps it; parts count with their length
	Response  *Response `json:"response,omitempty"`            // only where it is asked for
}

// A Response is a recorded response.
type Response struct {
	Header  Fields `json:"header,omitempty"`
	Trailer Fields `json:"trailer,omitempty"`
	Body    []byte `json:"body"` // base64 in JSON
	// NotShown is the length of a body that is recorded in parts. Clients get it, and operators don't.
	NotShown int64 `json:"not_shown_bytes,omitempty"`
}

// details returns what an entry says.
func details(e Entry, response bool) KeyDetails {
	k := KeyDetails{ID: e.ID, State: e.State.keyState(), Size: e.Size, LeaseLeft: Seconds(e.Lease), TTLLeft: Seconds(e.TTL)}
	if e.State == Free {
		return k
	}
	r, err := DecodeRecord(e.Data)
	if err != nil {
		if e.State == Recorded {
			k.State = KeyUnreadable
		}
		return k
	}
	k.Route, k.Replica, k.Since, k.Cause = r.Route, r.Replica, r.Time, r.Cause
	k.Status, k.NotStored = r.Status, r.NotStored
	k.Size += int(r.Parts.Length)
	if response && e.State == Recorded && !r.NotStored {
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
