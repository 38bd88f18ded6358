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

// An ActionKind says what an operator did. Its value is stored in the audit log.
type ActionKind string

// Kinds of actions.
const (
	ActionResolve     ActionKind = "resolve"
	ActionPurge       ActionKind = "purge"
	ActionAcknowledge ActionKind = "acknowledge-loss"
)

// An Action is an audit log entry that describes a change made by an operator.
type Action struct {
	Number int            `json:"number"` // sequence number, starting at 1
	Action ActionKind     `json:"action"`
	At     time.Time      `json:"at"` // time of the change, according to the process that made it
	By     string         `json:"by,omitempty"`
	Keys   int            `json:"keys"`               // number of keys changed
	ID     driver.ID      `json:"key_hash,omitempty"` // set if a single, explicitly named key was changed
	State  dedup.KeyState `json:"state,omitempty"`    // previous state, if the same for all keys
	Route  string         `json:"route,omitempty"`    // route, if the same for all keys
	Status int            `json:"status,omitempty"`   // status code of a manually recorded response

	// Outcome is the finding behind an ActionResolve.
	Outcome Outcome `json:"outcome,omitempty"`
}

// add includes a changed key in the action.
func (a *Action) add(old KeyDetails) {
	a.Keys++
	if a.Keys == 1 {
		a.ID = old.ID
		a.State = old.State
		a.Route = old.Route
		return
	}
	a.ID = ""
	if a.State != old.State {
		a.State = ""
	}
	if a.Route != old.Route {
		a.Route = ""
	}
}

const (
	auditID     driver.ID = ".audit"
	auditLength           = 100
	auditTTL              = 30 * 24 * time.Hour // the TTL restarts with each action
)

// audit logs a batch action unless it changed no keys. err is the error that interrupted the batch,
// if any, and takes precedence over an error from the audit log.
func (k Admin) audit(ctx context.Context, done Action, err error) error {
	if done.Keys == 0 {
		return err
	}
	auditErr := k.appendAudit(ctx, done)
	// If both the batch and the audit log failed, don't wrap ErrNotAudited, which would imply that
	// the whole batch succeeded.
	if err != nil && auditErr != nil {
		return fmt.Errorf("%w; the changes made before this error are not in the audit log", err)
	}
	return cmp.Or(err, auditErr)
}

// appendAudit appends a to the audit log. It ignores the cancellation of ctx, because the change
// has already been made.
func (k Admin) appendAudit(ctx context.Context, a Action) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	a.At = time.Now().UTC().Truncate(time.Millisecond)
	a.By = k.By
	err := driver.Update(ctx, k.Store, auditID, auditTTL, func(old driver.Entry) ([]byte, error) {
		actions := decodeActions(old.Data)
		a.Number = 1
		if len(actions) > 0 {
			a.Number += actions[len(actions)-1].Number
		}
		return json.Marshal(append(actions[max(0, len(actions)+1-auditLength):], a))
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotAudited, err)
	}
	return nil
}

// Actions returns the most recent audit log entries, oldest first.
func (k Admin) Actions(ctx context.Context) ([]Action, error) {
	e, err := k.Store.Get(ctx, auditID)
	if err != nil {
		return nil, fmt.Errorf("read audit log: %w", err)
	}
	return decodeActions(e.Data), nil
}

// decodeActions decodes the audit log. A corrupt log is treated as empty, so that it never blocks
// an operator.
func decodeActions(data []byte) []Action {
	var actions []Action
	if json.Unmarshal(data, &actions) != nil {
		return nil
	}
	return slices.DeleteFunc(actions, func(a Action) bool { return a.Number <= 0 })
}
