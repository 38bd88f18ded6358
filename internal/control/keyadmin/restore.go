package keyadmin

import (
	"context"
	"errors"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/marker"
)

// Restore writes each entry whose ID is free, and returns how many it wrote. It stops at the first
// store error. It ignores k.Other.
func (k Admin) Restore(ctx context.Context, entries []driver.Entry) (int, error) {
	var restored atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(32)
	for _, e := range entries {
		group.Go(func() error {
			_, swapped, err := k.Store.Swap(ctx, e.ID, driver.Version{}, e)
			if swapped {
				restored.Add(1)
			}
			return err
		})
	}
	err := group.Wait()
	action := Action{Action: ActionRestore, Keys: int(restored.Load())}
	return action.Keys, k.audit(ctx, action, err)
}

// AcknowledgeLoss ends the data loss condition on all instances; see marker.Acknowledge.
func (k Admin) AcknowledgeLoss(ctx context.Context) (marker.Incident, error) {
	incident, err := marker.Acknowledge(ctx, k.Store)
	if k.Other != nil && errors.Is(err, marker.ErrNoIncident) {
		incident, err = marker.Acknowledge(ctx, k.Other)
	}
	if err != nil {
		return incident, err
	}
	return incident, k.appendAudit(ctx, Action{Action: ActionAcknowledge})
}
