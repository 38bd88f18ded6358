package dedup

import (
	"cmp"
	"context"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A KeyState is the state of a key as shown to clients and operators.
type KeyState string

// Possible states of a key.
const (
	KeyFree       KeyState = "free"
	KeyInProgress KeyState = "in-progress"
	KeyUnknown    KeyState = "unknown" // the outcome was marked as unknown, or the claim's lease has expired
	KeyCompleted  KeyState = "completed"
	// KeyUnreadable is the state of a record that cannot be decoded, for example because its
	// encryption key is missing or a newer version wrote it.
	KeyUnreadable KeyState = "unreadable"
)

// KeyStates returns the states that can be used to filter a list of keys.
func KeyStates() []KeyState {
	return []KeyState{KeyInProgress, KeyUnknown, KeyCompleted, KeyUnreadable}
}

// EntryState returns the store state that corresponds to s. For any state not in KeyStates it
// returns driver.Free, which matches all entries in a listing.
func (s KeyState) EntryState() driver.State {
	switch s {
	case KeyInProgress:
		return driver.Claimed
	case KeyUnknown:
		return driver.Unknown
	case KeyCompleted, KeyUnreadable:
		return driver.Recorded
	default:
		return driver.Free
	}
}

// KeyStateOf returns the KeyState that corresponds to a store state.
func KeyStateOf(s driver.State) KeyState {
	return [...]KeyState{driver.Free: KeyFree, driver.Claimed: KeyInProgress, driver.Unknown: KeyUnknown, driver.Recorded: KeyCompleted}[s]
}

// A KeyStatus is the information that a client can query about one of its keys without repeating
// the request.
type KeyStatus struct {
	State     KeyState  `json:"state"`                         // KeyFree, KeyInProgress, KeyUnknown, or KeyCompleted
	Status    int       `json:"status,omitempty"`              // status code of the recorded response
	Completed time.Time `json:"completed_at,omitzero"`         // completion time, according to the executing instance's clock
	NotStored bool      `json:"response_not_stored,omitempty"` // the response was not stored and cannot be replayed
}

// Status returns the state of a key. If the key's request was redirected, it returns the state of
// the last hop.
//
// The rule that recorded the response determines what the client may see. Status finds that rule by
// calling ruleNamed. If the rule no longer exists (for example, because the route was renamed),
// Status uses the rule argument instead. A key whose response was recorded for other credentials is
// reported as free. Status never calls the replay_auth service. If the rule uses that service,
// Status therefore returns the state without any details of the response.
func (l *Ledger) Status(ctx context.Context, rule *policy.Rule, ruleNamed func(string) *policy.Rule, scope policy.Scope, key policy.Key, header policy.Header) (driver.ID, KeyStatus, *policy.Rejection) {
	id := scope.ID(key)
	e, err := LastHop(ctx, l.store, id)
	if err != nil {
		return id, KeyStatus{}, unavailable(err).Rejection
	}
	if e.State != driver.Recorded {
		return e.ID, KeyStatus{State: KeyStateOf(l.stateOf(e))}, nil
	}
	record, err := DecodeRecord(e.Data)
	if err != nil {
		return e.ID, KeyStatus{}, unavailable(err).Rejection
	}
	owner := ruleNamed(record.Route)
	rule = cmp.Or(owner, rule)
	switch credentials := rule.ReplayScope(id, header, scope.Subject); {
	case !record.inReplayScope(credentials):
		return e.ID, KeyStatus{State: KeyFree}, nil
	case rule.ReplayAuth.URL != "", owner == nil && credentials != record.ReplayScope:
		return e.ID, KeyStatus{State: KeyCompleted}, nil
	}
	return e.ID, KeyStatus{KeyCompleted, record.KnownStatus(), record.Time, record.NotStored}, nil
}
