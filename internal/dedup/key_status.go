package dedup

import (
	"cmp"
	"context"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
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

// EntryState is the state of the entries that a key in this state has; Free stands for all.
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

// KeyStateOf is what an entry in this state is to people.
func KeyStateOf(s driver.State) KeyState {
	return [...]KeyState{driver.Free: KeyFree, driver.Claimed: KeyInProgress, driver.Unknown: KeyUnknown, driver.Recorded: KeyCompleted}[s]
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
	return e.ID, KeyStatus{KeyCompleted, record.Status, record.Time, record.NotStored}, nil
}
