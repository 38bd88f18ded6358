// Package reconcile decides unknown outcomes by looking operations up at the upstream.
//
// A lookup is found, absent, or inconclusive. Absent is the dangerous answer, because it lets a retry
// execute. It counts only after release_after has passed and while the lookup is known to work.
package reconcile

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/recorder"
	"idemproxy/internal/proxy/task"
	"idemproxy/internal/store/driver"
)

// lookupInterval is the minimum time between the starts of two lookups for the same key.
const lookupInterval = time.Second

// Options configures a Reconciler. All fields are required.
type Options struct {
	Rule   *policy.Rule
	Ledger *dedup.Ledger
	Store  driver.Store
	// Send forwards a request to the upstream as if a client had sent it. It must not follow redirects.
	Send       func(*http.Request) (*http.Response, error)
	Limits     *limits.Limits
	Background *task.Group
	Serving    context.Context // background checks stop when it is done
	Metrics    *metrics.Route
	Log        *zap.Logger
}

// A Reconciler decides the unknown outcomes of one route. It is safe for concurrent use.
type Reconciler struct {
	Options

	throttled sync.Map                  // IDs of keys whose lookup is running or started less than lookupInterval ago
	nextCheck atomic.Pointer[time.Time] // earliest time of the next background check; nil before the first
	failing   atomic.Pointer[time.Time] // since when the background check has reported absent; nil otherwise
}

// New returns the Reconciler for a rule with on_unknown_outcome: reconcile.
func New(o Options) *Reconciler { return &Reconciler{Options: o} }

// Reconcile looks up the unknown outcome d.Unresolved with the credentials of the retry, and returns the new
// decision: a replay if the operation is found, a claim if it is proven absent, and otherwise a retryable
// rejection. The label is one of the metrics.Lookup constants, or "" if no lookup was made.
func (r *Reconciler) Reconcile(retry *http.Request, d dedup.Decision) (_ dedup.Decision, label string) {
	u, op := d.Unresolved, d.Operation
	if overridesMethod(retry) {
		d.Unresolved = nil
		return d, ""
	}
	if _, busy := r.throttled.LoadOrStore(op.ID, nil); busy {
		return d, ""
	}
	began := time.Now()
	defer func() { time.AfterFunc(lookupInterval-time.Since(began), func() { r.throttled.Delete(op.ID) }) }()

	switch found := r.lookup(retry.Context(), r.newLookup(retry, u.LookupTarget), u.Reference); found.label {
	case metrics.LookupFound:
		var err error
		if d, err = r.Ledger.Recover(context.Background(), r.Rule, op, u, r.recovered(found.item)); err != nil {
			r.Log.Warn("recovered response not stored", zap.String("key_hash", string(op.ID)), zap.Error(err))
		}
		label = found.label
	case metrics.LookupAbsent:
		d, label = r.decideAbsent(retry.Context(), d)
	default:
		d.Rejection.Err, label = found.err, found.label
	}
	d.Operation = op
	return d, label
}

// overridesMethod reports whether a POST may have been executed as another method, such as DELETE, whose
// effect cannot be inferred from the presence of an item. The fingerprint covers these headers, so the
// original request had them too.
func overridesMethod(r *http.Request) bool {
	return slices.ContainsFunc(policy.MethodOverrides, func(name string) bool { return r.Header.Get(name) != "" })
}

// decideAbsent lets the retry take over the key if a lookup without an item proves that the operation did
// not run: the lookup started after release_after had passed, and it is known to work.
func (r *Reconciler) decideAbsent(client context.Context, d dedup.Decision) (_ dedup.Decision, label string) {
	releaseAfter, age := r.Rule.Reconcile.ReleaseAfter, d.Unresolved.Age // measured before the lookup
	if releaseAfter == 0 || age < releaseAfter {
		// The item may still appear at any moment, so back off gradually instead of waiting for release_after.
		d.Rejection.RetryAfter = min(age, cmp.Or(max(0, releaseAfter-age), age), time.Minute)
		return d, metrics.LookupAbsent
	}
	marker, err := r.Store.Get(context.Background(), r.Rule.LookupMarkerID())
	if err != nil || marker.State == driver.Free || r.failing.Load() != nil {
		d.Rejection.Err = err
		return d, metrics.LookupUnverified
	}
	if client.Err() != nil { // leave the execution to a retry whose client is still connected
		return d, metrics.LookupAbsent
	}
	switch next := r.Ledger.Resend(context.Background(), r.Rule, d.Operation, d.Unresolved); {
	case next.Claim != nil:
		return next, metrics.LookupExecuted
	case next.Err() != nil: // keep holding, because on_store_failure: pass-through would forward every concurrent retry
		d.Rejection.Err = next.Err()
		return d, metrics.LookupAbsent
	default:
		return next, metrics.LookupAbsent
	}
}

// recovered returns the record of a response that consists of item.
func (r *Reconciler) recovered(item []byte) *dedup.Record {
	now, status := time.Now(), r.Rule.Reconcile.Status
	if r.Rule.ExceedsResponseLimit(int64(len(item))) {
		return &dedup.Record{Time: now, Status: status, NotStored: true, Cause: recorder.CauseTooLarge}
	}
	return &dedup.Record{Time: now, Status: status, Body: item, Header: dedup.Fields{
		"Content-Type":   {"application/json"},
		"Content-Length": {strconv.Itoa(len(item))},
		"Date":           {now.UTC().Format(http.TimeFormat)},

		dedup.ReconciledHeader: {"true"},
	}}
}
