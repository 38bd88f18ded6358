package dedup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// A Ledger decides whether a guarded request is executed, gets the recorded response, or is refused.
// Each step in the life of a key is one Store.Swap:
//
//	claim       a free ID for my claim
//	renew       my claim for the same with a new lease
//	complete    my claim for a record, or for an unknown outcome
//	release     my claim for nothing
//	take over   the unknown outcome that I saw for my claim
type Ledger struct {
	store       Store
	replica     string
	waiting     waiting
	keyChanges  keyChanges
	withdrawals withdrawals
	// ending has the tokens of claims whose end the store has not taken yet; see Claim.Persist and withdrawals.
	ending  sync.Map
	replies sync.Map // *reply by replyKey; see Recording.look
}

// NewLedger returns a Ledger over a store. Claims and records carry the name of this replica.
func NewLedger(store Store, replica string) *Ledger {
	return &Ledger{store: store, replica: replica, withdrawals: withdrawals{most: maxWithdrawals}}
}

// A Decision is what becomes of an operation. Exactly one of Claim, Replay and Rejection is set.
type Decision struct {
	Claim     *Claim     // execute the request, then end the claim
	Replay    *Record    // respond with this
	Rejection *Rejection // refuse it

	Recording   *Recording    // has the body of Replay, if that is in parts
	Holder      Token         // of the running request that is in the way
	SameRequest bool          // that one is the same as this one
	TTL         time.Duration // how long the record of a Replay will still live
	TakenOver   bool          // Claim was taken from an unknown outcome
	// Stuck says that the key may be refused until its TTL ends, although nothing is executed: the
	// store gave no response, and too many claims wait to be withdrawn already.
	Stuck bool

	barred bool // from the response to the running request, which others follow
}

// Claim decides about an operation: in one round trip, but for what happens rarely (an unknown
// outcome is taken over) and what a rule asks for (max_live_keys_per_scope).
func (l *Ledger) Claim(ctx context.Context, rule *Rule, op Operation) Decision {
	c := l.newClaim(rule, op)
	found, err := c.take(ctx)
	return c.withdrawn(l.decide(ctx, c, found, err))
}

// Recorded decides about an operation if there is a record, and claims nothing.
func (l *Ledger) Recorded(ctx context.Context, rule *Rule, op Operation) (d Decision, recorded bool) {
	found, err := l.store.Get(ctx, op.ID)
	if err != nil || found.State != Recorded {
		return Decision{}, false
	}
	return l.replay(rule, op, found), true
}

func (l *Ledger) newClaim(rule *Rule, op Operation) *Claim {
	return &Claim{ledger: l, rule: rule, op: op, token: NewToken()}
}

// errLate says that a claim was ours, and that by now it may be another's.
var errLate = errors.New("the store responded after the lease of the claim had ended")

// decide turns what was found under an ID into a decision. Free means that c has the claim.
func (l *Ledger) decide(ctx context.Context, c *Claim, found Entry, err error) Decision {
	switch {
	case err != nil:
		return unavailable(err)
	case found.State == Claimed:
		following, barred := l.follow(ctx, c, found)
		if following.Replay != nil {
			return following
		}
		d := inProgress(found.Lease)
		record, err := DecodeRecord(found.Data)
		d.barred = barred
		d.Holder, d.SameRequest = found.Token, err == nil && record.Matches(c.op.Fingerprint)
		return d
	case found.State == Unknown:
		return Decision{Rejection: reject(ReasonOutcomeUnknown, "A request with this idempotency key was sent on and its outcome is not known; it may have been executed, so it is not executed again. Check with the service before you use a new key.")}
	case found.State == Recorded:
		return l.replay(c.rule, c.op, found)
	}
	if refused := l.countKey(ctx, c); refused != nil {
		return *refused
	}
	if c.Lost() {
		c.inDoubt = true
		l.uncountKey(ctx, c)
		return unavailable(errLate)
	}
	c.keepRenewing()
	return Decision{Claim: c, TakenOver: c.takenOver}
}

// inProgress is the decision about a key whose claim has this lease; 0 if that has ended, and the store
// is still to be told how the claim did.
func inProgress(lease time.Duration) Decision {
	r := reject(ReasonInProgress, "A request with this idempotency key is being processed; retry shortly to get its response.")
	r.RetryAfter = min(time.Second, cmp.Or(lease, time.Second))
	return Decision{Rejection: r}
}

// unavailable is the decision when the store gave no response that can be used.
func unavailable(err error) Decision {
	if errors.Is(err, ErrUnreadable) {
		r := reject(ReasonRecordUnreadable, "What is recorded for this idempotency key can't be read; nothing was sent on.")
		r.Err, r.RetryAfter = err, time.Second
		return Decision{Rejection: r}
	}
	r := reject(ReasonStoreUnavailable, "The record of idempotency keys can't be reached; nothing was sent on. Retry with the same key.")
	r.Err, r.RetryAfter = err, time.Second
	return Decision{Rejection: r}
}

// replay is the decision when there is a record.
func (l *Ledger) replay(rule *Rule, op Operation, found Entry) Decision {
	record, err := DecodeRecord(found.Data)
	if err == nil && record.Status == 0 {
		err = fmt.Errorf("a claim is in the place of a response: %w", ErrUnreadable)
	}
	switch {
	case err != nil:
		return unavailable(err)
	case !record.Matches(op.Fingerprint):
		if op.place != "" { // its client may know nothing of keys
			return Decision{Rejection: reject(ReasonKeyReuse, "This request takes its key from %s, and another request had the same there; send a new one for a new request.", op.place)}
		}
		return Decision{Rejection: reject(ReasonKeyReuse, "This idempotency key was used for another request; use a new key for a new request.")}
	case len(rule.ReplayScopeHeaders) > 0 && record.ReplayScope != op.ReplayScope:
		return Decision{Rejection: reject(ReasonReplayScope, "This idempotency key was used with other credentials; its response is given only to those.")}
	case record.NotStored:
		return Decision{Rejection: record.refusal()}
	case record.Parts.Count > 0:
		return Decision{Replay: record, Recording: l.recording(op.ID, found.Token, record), TTL: found.TTL}
	default:
		return Decision{Replay: record, TTL: found.TTL}
	}
}

// refusal is the response in the place of one that was not kept.
func (r *Record) refusal() *Rejection {
	return reject(ReasonResponseNotStored, "The request with this idempotency key was executed and answered with status %d; its response was not kept (%s), and it is not executed again.", r.Status, r.Cause)
}

// InProgress reports whether another request with the key is running.
func (d *Decision) InProgress() bool {
	return d.Rejection != nil && d.Rejection.Reason == ReasonInProgress
}

// RevealsResponse reports whether the decision tells something of a recorded response.
func (d *Decision) RevealsResponse() bool {
	return d.Replay != nil || d.Rejection != nil && d.Rejection.Reason == ReasonResponseNotStored
}

// Err is why the store could not be asked, if it could not.
func (d *Decision) Err() error {
	if d.Rejection == nil {
		return nil
	}
	return d.Rejection.Err
}

var errProbeLost = errors.New("the store has lost or changed it")

// Probe claims, completes, reads back and removes an ID of its own, as requests do.
func (l *Ledger) Probe(ctx context.Context) error {
	const ttl = 10 * time.Second
	id, token := ID(".probe."+NewToken()), NewToken()
	for _, step := range []struct {
		what       string
		seen, next Entry
	}{
		{"claim", Entry{}, Entry{State: Claimed, Token: token, Lease: ttl, TTL: ttl, Data: []byte("probe")}},
		{"complete", Entry{Token: token, State: Claimed}, Entry{State: Recorded, TTL: ttl, Data: []byte("probe")}},
		{"remove", Entry{Token: token, State: Recorded}, Entry{}},
	} {
		if step.what == "remove" {
			switch e, err := l.store.Get(ctx, id); {
			case err != nil:
				return fmt.Errorf("read back a probe: %w", err)
			case e.State != Recorded || string(e.Data) != "probe":
				return fmt.Errorf("read back a probe: %w", errProbeLost)
			}
		}
		_, swapped, err := l.store.Swap(ctx, id, step.seen.Version(), step.next)
		if err != nil {
			return fmt.Errorf("%s a probe: %w", step.what, err)
		}
		if !swapped {
			return fmt.Errorf("%s a probe: %w", step.what, errProbeLost)
		}
	}
	if checker, ok := l.store.(Checker); ok {
		if _, err := checker.Check(ctx); err != nil {
			return fmt.Errorf("check store: %w", err)
		}
	}
	return nil
}
