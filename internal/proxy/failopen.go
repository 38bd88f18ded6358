package proxy

import (
	"context"
	"errors"
	"net/http"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/proxy/admission"
	"idemproxy/internal/server/backlog"
	"idemproxy/internal/store/driver"
)

// failOpen is the storePolicy for "on_store_failure: pass-through". If the store fails, the request
// is forwarded unguarded. It still waits for a pause, the upstream, and its turn, because it needs
// the service either way.
//
// Once the request has found its key in use, forwarding it would repeat the operation. From then
// on, it fails closed.
type failOpen struct {
	closed    failClosed
	keyInUse  bool
	hasWaited bool // for an obstacle
}

func (f *failOpen) peek() dedup.Decision {
	d := f.closed.peek()
	f.keyInUse = f.keyInUse || d.KeyExists() || errors.Is(d.Err(), driver.ErrExists)
	return d
}

func (f *failOpen) claim() dedup.Decision {
	ctx := context.Background()
	expected, failing := f.closed.waits.ClaimsFail()
	if failing && f.hasWaited && !f.keyInUse {
		// The request must not spend its turn on a timeout. It still has to try, because the store
		// may just have recovered.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, expected)
		defer cancel()
	}
	d := f.closed.claimWithin(ctx)
	f.keyInUse = f.keyInUse || d.InProgress()
	return d
}

func (f *failOpen) beforeWait(d dedup.Decision, o admission.Obstacle) (dedup.Decision, admission.Obstacle) {
	if f.keyInUse {
		return f.closed.beforeWait(d, o)
	}
	f.hasWaited = true
	return d, o
}

func (f *failOpen) afterFailure(d dedup.Decision) step {
	switch {
	case f.keyInUse:
		return f.closed.afterFailure(d)
	case f.closed.route.forwardsAfter(d):
		return step{kind: stepFailOpen, decision: d}
	default:
		f.closed.waits.CancelTurn()
		return step{kind: stepReject, decision: d}
	}
}

// failOpen forwards a request without a claim, because of the given store failure.
func (x *exchange) failOpen(failure dedup.Decision) {
	x.outcome.err = failure.Rejection
	send := x.waits.BeginSend()
	x.passThrough()
	result := backlog.Served
	if x.w.status >= http.StatusInternalServerError {
		result = backlog.Failed
	}
	send.End(result)
}

// failsOpen reports whether requests are forwarded unguarded during a store outage.
func (rt *route) failsOpen() bool { return rt.rule.OnStoreFailure == policy.StorePassThrough }

// forwardsAfter reports whether d is a store failure that the route answers by forwarding the
// request unguarded. If the failed call had already found the key, forwarding would repeat the
// operation, so it reports false.
func (rt *route) forwardsAfter(d dedup.Decision) bool {
	return rt.failsOpen() && d.Rejects(rejection.StoreUnavailable) && !errors.Is(d.Rejection.Err, driver.ErrExists)
}
