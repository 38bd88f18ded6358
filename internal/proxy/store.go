package proxy

import (
	"context"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/proxy/admission"
	"idemproxy/internal/tracing"
)

// A storePolicy implements on_store_failure for one request. It makes the request's calls to the
// ledger, and says what follows if they fail. The default is failClosed, below.
type storePolicy interface {
	// peek returns the decision for the key without claiming it; see dedup.Ledger.Peek.
	peek() dedup.Decision
	// claim asks the ledger for a claim, without waiting for anything else.
	claim() dedup.Decision
	// beforeWait is called if the request has met an obstacle, and peek has found its key free or
	// has failed. It returns either that obstacle, or None and a store failure.
	beforeWait(peeked dedup.Decision, o admission.Obstacle) (dedup.Decision, admission.Obstacle)
	// afterFailure returns the step that follows a store_unavailable rejection.
	afterFailure(dedup.Decision) step
}

// failClosed is the storePolicy that never forwards a request without a claim. The request waits
// for a store that may recover, and is otherwise rejected.
type failClosed struct{ *exchange }

func (x failClosed) peek() dedup.Decision {
	began := time.Now()
	d := x.proxy.ledger.Peek(context.Background(), x.route.rule, x.operation)
	x.waits.NoteRead(d.Err())
	if d.Err() == nil {
		x.operation.Saw(began)
	}
	return d
}

func (x failClosed) claim() dedup.Decision { return x.claimWithin(context.Background()) }

func (x failClosed) claimWithin(ctx context.Context) dedup.Decision {
	span := x.span.Child(tracing.SpanClaim)
	d := x.waits.Claim(func() dedup.Decision {
		return x.proxy.ledger.Claim(ctx, x.route.rule, x.operation)
	})
	span.End(d.Err())
	return d
}

// beforeWait prefers the wait for a failing store to the obstacle, because its limits are stricter.
func (x failClosed) beforeWait(d dedup.Decision, o admission.Obstacle) (dedup.Decision, admission.Obstacle) {
	if o == admission.Pause { // the operator may be restarting the store on purpose
		return d, o
	}
	if d.Err() != nil {
		return d, admission.None
	}
	if o == admission.Backlog {
		if err := x.waits.TryTurnWhileClaimsFail(); err != nil {
			return dedup.StoreFailure(err), admission.None
		}
	}
	return d, o
}

func (x failClosed) afterFailure(d dedup.Decision) step {
	x.waits.CancelTurn()
	if d.StoreMayRecover() {
		return step{kind: stepAwaitStore, decision: d}
	}
	return step{kind: stepReject, decision: d}
}
