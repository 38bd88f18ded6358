package dedup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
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
	store     driver.Store
	replica   string
	waiting   waiting
	quotas    quotaWriter
	rollbacks rollbacks
	// ending has the tokens of claims whose end the store has not taken yet; see Claim.Persist and rollbacks.
	ending  sync.Map
	replies sync.Map // *reply by replyKey; see Recording.look
}

// NewLedger returns a Ledger over a store. Claims and records carry the name of this replica.
func NewLedger(store driver.Store, replica string) *Ledger {
	return &Ledger{
		store: store, replica: replica,
		quotas:    quotaWriter{store: store, pending: map[driver.ID][]*quotaChange{}},
		rollbacks: rollbacks{capacity: maxRollbacks},
	}
}

// A Decision is what becomes of an operation. Exactly one of Claim, Replay and Rejection is set.
type Decision struct {
	Claim     *Claim            // execute the request, then end the claim
	Replay    *Record           // respond with this
	Rejection *policy.Rejection // refuse it

	// Operation is the subject of the decision. If the request follows a recorded
	// redirect, it is that hop and has the hop's ID.
	Operation Operation

	Recording   *Recording    // has the body of Replay, if that is in parts
	Holder      driver.Token  // of the conflicting claim, or of the replayed record
	SameRequest bool          // that one is the same as this one
	TTL         time.Duration // how long the record of a Replay will still live
	TakenOver   bool          // Claim was taken from an unknown outcome
	// Stuck says that the key may be refused until its TTL ends, although nothing is executed: the
	// store gave no response, and too many claims wait to be withdrawn already.
	Stuck bool

	barred bool // from the response to the running request, which others follow
}

// Claim atomically reserves op's key, normally in one store round trip. Takeovers,
// redirect hops and quotas take more.
//
// A store error is returned as a Rejection. The caller must end a returned claim
// with Complete, Release, Unknown or RollBack. Claim is safe for concurrent use.
func (l *Ledger) Claim(ctx context.Context, rule *policy.Rule, op Operation) Decision {
	c := l.newClaim(rule, op)
	found, err := c.take(ctx)
	return c.finish(l.decide(ctx, c, found, err))
}

// Peek is like Claim, but never claims. It returns false if Claim would try to
// reserve the key, or if the store failed.
func (l *Ledger) Peek(ctx context.Context, rule *policy.Rule, op Operation) (Decision, bool) {
	found, err := l.store.Get(ctx, op.ID)
	if err != nil {
		return Decision{}, false
	}
	d := l.decideExisting(ctx, rule, op, found)
	return d, !d.claimable() && d.Err() == nil
}

func (l *Ledger) newClaim(rule *policy.Rule, op Operation) *Claim {
	return &Claim{ledger: l, rule: rule, op: op, token: driver.NewToken()}
}

// errLate says that a claim was ours, and that by now it may be another's.
var errLate = errors.New("the store responded after the lease of the claim had ended")

// decide turns the result of c.take into a decision.
func (l *Ledger) decide(ctx context.Context, c *Claim, found driver.Entry, err error) Decision {
	if errors.Is(err, errChainChanged) {
		return l.Claim(ctx, c.rule, c.op.root())
	}
	if err != nil {
		return unavailable(err)
	}
	if found.State != driver.Free {
		d := l.decideExisting(ctx, c.rule, c.op, found)
		if d.claimable() { // a new hop, or an entry that a waiter on another route could not take over
			return l.Claim(ctx, c.rule, d.Operation)
		}
		return d
	}
	if rejection := c.acquireSlot(ctx); rejection != nil {
		return Decision{Rejection: rejection}
	}
	if c.Lost() {
		c.RollBack(ctx)
		return unavailable(errLate)
	}
	c.keepRenewing()
	return Decision{Claim: c, TakenOver: c.takenOver}
}

// decideExisting decides op from the entry under its ID, without writing to the
// store. If the request should execute, the decision has only its Operation set.
func (l *Ledger) decideExisting(ctx context.Context, rule *policy.Rule, op Operation, found driver.Entry) (d Decision) {
	switch l.stateOf(found) {
	case driver.Free:
	case driver.Claimed:
		d = l.decideRunning(ctx, rule, op, found)
	case driver.Unknown:
		if _, ok := mayTakeOver(rule, found); !ok {
			d.Rejection = outcomeUnknown()
		}
	case driver.Recorded:
		d = l.decideRecorded(ctx, rule, op, found)
	}
	if d.Operation.ID == "" {
		d.Operation = op
	}
	return d
}

// claimable reports whether a result of decideExisting leaves the key to be claimed.
func (d *Decision) claimable() bool { return d.Replay == nil && d.Rejection == nil }

// mayTakeOver reports whether a request under rule may replace an unknown outcome,
// and returns the old claim's record. Only the route that made the claim decides
// this, so a route that releases cannot free a key that another route holds.
func mayTakeOver(rule *policy.Rule, unknown driver.Entry) (*Record, bool) {
	if rule.OnUnknownOutcome != policy.UnknownRelease {
		return nil, false
	}
	claim, err := DecodeRecord(unknown.Data)
	return claim, err == nil && claim.Route == rule.Name
}

func (l *Ledger) decideRunning(ctx context.Context, rule *policy.Rule, op Operation, found driver.Entry) Decision {
	following, barred := l.follow(ctx, rule, op, found)
	if following.Replay != nil {
		return following
	}
	d := inProgress(found.Lease)
	record, err := DecodeRecord(found.Data)
	d.barred = barred
	d.Holder, d.SameRequest = found.Token, err == nil && record.Matches(op.Fingerprint)
	return d
}

func (l *Ledger) decideRecorded(ctx context.Context, rule *policy.Rule, op Operation, found driver.Entry) Decision {
	switch record, err := DecodeRecord(found.Data); {
	case err != nil:
		return unavailable(err)
	case !PreservesRequest(record.Status):
		return l.replay(op, found, record)
	case op.isHop():
		return l.replayRedirect(ctx, op, found, record)
	default:
		return l.decideInChain(ctx, rule, op, found, record)
	}
}

// inProgress is the decision about a key whose claim has this lease; 0 if that has ended, and the store
// is still to be told how the claim did.
func inProgress(lease time.Duration) Decision {
	r := policy.Reject(policy.ReasonInProgress, "A request with this idempotency key is being processed; retry shortly to get its response.")
	r.RetryAfter = min(time.Second, cmp.Or(lease, time.Second))
	return Decision{Rejection: r}
}

// unavailable is the decision when the store gave no response that can be used.
func unavailable(err error) Decision {
	if errors.Is(err, driver.ErrUnreadable) {
		r := policy.Reject(policy.ReasonRecordUnreadable, "What is recorded for this idempotency key can't be read; nothing was sent on.")
		r.Err, r.RetryAfter = err, time.Second
		return Decision{Rejection: r}
	}
	r := policy.Reject(policy.ReasonStoreUnavailable, "The record of idempotency keys can't be reached; nothing was sent on. Retry with the same key.")
	r.Err, r.RetryAfter = err, time.Second
	return Decision{Rejection: r}
}

// replay decides whether op gets the response in record, which was decoded from found.
func (l *Ledger) replay(op Operation, found driver.Entry, record *Record) Decision {
	switch {
	case record.Status == 0:
		return unavailable(fmt.Errorf("completed entry holds a claim instead of a response: %w", driver.ErrUnreadable))
	case !record.Matches(op.Fingerprint):
		if op.KeyLocation != "" { // its client may know nothing of keys
			return Decision{Rejection: policy.Reject(policy.ReasonKeyReuse, "This request takes its key from %s, and another request had the same there; send a new one for a new request.", op.KeyLocation)}
		}
		return Decision{Rejection: policy.Reject(policy.ReasonKeyReuse, "This idempotency key was used for another request; use a new key for a new request.")}
	case !record.inReplayScope(op.ReplayScope):
		return Decision{Rejection: otherCredentials()}
	case record.NotStored:
		return Decision{Rejection: record.refusal()}
	case record.Parts.Count > 0:
		return Decision{Replay: record, Recording: l.recording(op.ID, found.Token, record), Holder: found.Token, TTL: found.TTL}
	default:
		return Decision{Replay: record, Holder: found.Token, TTL: found.TTL}
	}
}

func outcomeUnknown() *policy.Rejection {
	return policy.Reject(policy.ReasonOutcomeUnknown, "A request with this idempotency key was forwarded, and its outcome is unknown. It may have been executed, so it is not executed again. Check with the service before you use a new key.")
}

func otherCredentials() *policy.Rejection {
	return policy.Reject(policy.ReasonReplayScope, "This idempotency key was used with other credentials; its response is given only to those.")
}

// refusal is the response in the place of one that was not kept.
func (r *Record) refusal() *policy.Rejection {
	return policy.Reject(policy.ReasonResponseNotStored, "The request with this idempotency key was executed and answered with status %d; its response was not kept (%s), and it is not executed again.", r.Status, r.Cause)
}

// InProgress reports whether another request with the key is running.
func (d *Decision) InProgress() bool {
	return d.Rejection != nil && d.Rejection.Reason == policy.ReasonInProgress
}

// RevealsResponse reports whether the decision tells something of a recorded response.
func (d *Decision) RevealsResponse() bool {
	return d.Replay != nil || d.Rejection != nil && d.Rejection.Reason == policy.ReasonResponseNotStored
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
	id, token := driver.ID(".probe."+driver.NewToken()), driver.NewToken()
	for _, step := range []struct {
		what       string
		seen, next driver.Entry
	}{
		{"claim", driver.Entry{}, driver.Entry{State: driver.Claimed, Token: token, Lease: ttl, TTL: ttl, Data: []byte("probe")}},
		{"complete", driver.Entry{Token: token, State: driver.Claimed}, driver.Entry{State: driver.Recorded, TTL: ttl, Data: []byte("probe")}},
		{"remove", driver.Entry{Token: token, State: driver.Recorded}, driver.Entry{}},
	} {
		if step.what == "remove" {
			switch e, err := l.store.Get(ctx, id); {
			case err != nil:
				return fmt.Errorf("read back a probe: %w", err)
			case e.State != driver.Recorded || string(e.Data) != "probe":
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
	if checker, ok := l.store.(driver.Checker); ok {
		if _, err := checker.Check(ctx); err != nil {
			return fmt.Errorf("check store: %w", err)
		}
	}
	return nil
}
