package reconcile

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/health"
	"idemproxy/internal/store/driver"
)

const (
	checkInterval = time.Minute      // minimum time between two background checks of a route
	checkTimeout  = 10 * time.Second // how long a check waits for the item to appear
	// markerTTL lets a quiet route keep its marker between successful requests.
	markerTTL = 30 * 24 * time.Hour
)

// Check verifies in the background that the lookup finds an operation that has just succeeded, unless the
// route was checked within the last minute. Without this check, a mistyped filter that matches nothing would
// make every operation look absent.
//
// Finding the item stores a marker that all instances share. Not finding it removes the marker and raises a
// health condition. An inconclusive check changes nothing.
func (r *Reconciler) Check(succeeded *http.Request, op dedup.Operation) {
	due := r.nextCheck.Load()
	if due != nil && time.Now().Before(*due) {
		return
	}
	target, ok := r.Rule.LookupTarget(op.Request, op.Target)
	if !ok || overridesMethod(succeeded) || !r.nextCheck.CompareAndSwap(due, new(time.Now().Add(checkInterval))) {
		return
	}
	req, reference := r.newLookup(succeeded, target), op.Request.Reference
	r.Background.Go(func(ctx context.Context) {
		found := r.awaitItem(req, reference)
		if r.Serving.Err() != nil && found.label != metrics.LookupFound { // the shutdown cut the check short
			return
		}
		if err := r.applyCheck(ctx, found); err != nil {
			r.nextCheck.Store(nil) // try again with the next successful request
			r.Log.Warn("lookup check result not stored", zap.Error(err))
		}
		r.Metrics.LookupChecked(found.label)
	})
}

// awaitItem repeats a lookup until it finds the item or checkTimeout has passed, and returns the last
// conclusive result, if there is one.
func (r *Reconciler) awaitItem(req *http.Request, reference string) result {
	ctx, cancel := context.WithTimeout(r.Serving, checkTimeout)
	defer cancel()
	last := r.lookup(ctx, req, reference)
	for last.label != metrics.LookupFound && driver.Sleep(ctx, lookupInterval) {
		// A later error, such as a rate limit or the timeout itself, does not undo an earlier answer.
		if next := r.lookup(ctx, req, reference); next.label != metrics.LookupInconclusive {
			last = next
		}
	}
	return last
}

// applyCheck updates the marker and the health condition with the result of a check.
func (r *Reconciler) applyCheck(ctx context.Context, found result) error {
	id := r.Rule.LookupMarkerID()
	switch found.label {
	case metrics.LookupFound:
		if r.failing.Swap(nil) != nil {
			r.Log.Info("lookup check passed")
		}
		return driver.Update(ctx, r.Store, id, markerTTL, func(driver.Entry) ([]byte, error) { return []byte("found"), nil })
	case metrics.LookupAbsent:
		r.failing.CompareAndSwap(nil, new(time.Now()))
		r.Log.Error("lookup check failed", zap.String("hint", "the lookup did not find an operation that had just succeeded, so no retry will be executed until it does; check reconcile.url and the client's read permissions"))
		marker, err := r.Store.Get(ctx, id)
		if err == nil && marker.State != driver.Free {
			_, _, err = r.Store.Swap(ctx, id, marker.Version(), driver.Entry{}) // a conflict means that a newer check has passed
		}
		return err
	default:
		r.Log.Warn("lookup check inconclusive", zap.Error(found.err), zap.String("hint", "if this persists, unknown outcomes cannot be reconciled; check the reconcile settings"))
		return nil
	}
}

// Condition returns the health condition of a lookup that failed its latest conclusive check, if there is one.
func (r *Reconciler) Condition() (health.Condition, bool) {
	since := r.failing.Load()
	if since == nil {
		return health.Condition{}, false
	}
	detail := fmt.Sprintf("the lookup of route %q did not find an operation that had just succeeded; check reconcile.url", r.Rule.Name)
	return health.Condition{Code: "reconcile", Since: *since, Detail: detail}, true
}
