package keyadmin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/store/driver"
)

// What operators do to keys.
const (
	ActionResolve = "resolve"
	ActionPurge   = "purge"
)

// An Action is an entry of the audit log: what an operator changed.
type Action struct {
	Number int            `json:"number"` // counts all actions, from 1
	Action string         `json:"action"` // ActionResolve or ActionPurge
	At     time.Time      `json:"at"`     // by the clock of who acted
	By     string         `json:"by,omitempty"`
	Keys   int            `json:"keys"`               // how many
	ID     driver.ID      `json:"key_hash,omitempty"` // of one that was named
	State  dedup.KeyState `json:"state,omitempty"`    // which all were in
	Route  string         `json:"route,omitempty"`    // likewise
	Status int            `json:"status,omitempty"`   // of the response that was recorded
}

// add counts a key.
func (a *Action) add(was KeyDetails) {
	if a.Keys++; a.Keys == 1 {
		a.ID, a.State, a.Route = was.ID, was.State, was.Route
		return
	}
	a.ID = ""
	if a.State != was.State {
		a.State = ""
	}
	if a.Route != was.Route {
		a.Route = ""
	}
}

const (
	auditID     driver.ID = ".audit"
	auditLength           = 100
	auditTTL              = 30 * 24 * time.Hour // after the last action
)

// audit writes what was done to several keys into the audit log. err is why that is not all that was asked for.
func (k Admin) audit(ctx context.Context, done Action, err error) error {
	if done.Keys == 0 {
		return err
	}
	unwritten := k.appendAudit(ctx, done)
	if err != nil && unwritten != nil { // ErrNotAudited would say that all is done
		return fmt.Errorf("%w; what was done before that is not in the audit log", err)
	}
	return cmp.Or(err, unwritten)
}

// appendAudit writes an action into the audit log, also for an operator who has left by now: it
// is done already.
func (k Admin) appendAudit(ctx context.Context, a Action) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	a.At, a.By = time.Now().UTC().Truncate(time.Millisecond), k.By
	err := driver.Update(ctx, k.Store, auditID, auditTTL, func(old driver.Entry) ([]byte, error) {
		actions := decodeActions(old.Data)
		if a.Number = 1; len(actions) > 0 {
			a.Number += actions[len(actions)-1].Number
		}
		return json.Marshal(append(actions[max(0, len(actions)+1-auditLength):], a))
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotAudited, err)
	}
	return nil
}

// Actions returns the last actions of operators, the oldest first.
func (k Admin) Actions(ctx context.Context) ([]Action, error) {
	e, err := k.Store.Get(ctx, auditID)
	if err != nil {
		return nil, fmt.Errorf("read audit log: %w", err)
	}
	return decodeActions(e.Data), nil
}

// decodeActions reads an audit log. One that can't be read counts as empty: it must keep no
// operator from acting.
func decodeActions(data []byte) []Action {
	var actions []Action
	if json.Unmarshal(data, &actions) != nil {
		return nil
	}
	return slices.DeleteFunc(actions, func(a Action) bool { return a.Number <= 0 })
}
