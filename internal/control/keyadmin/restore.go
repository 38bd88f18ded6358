package keyadmin

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"idemproxy/internal/control/roster"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/marker"
)

// Restore writes each entry whose ID is free in both stores to k.Store, and returns how many it wrote. It stops at
// the first store error.
//
// If k.Other has lost data too, it is ignored. Its entries may then come from a restore, which cannot tell which
// store a key belongs to.
func (k Admin) Restore(ctx context.Context, entries []driver.Entry) (int, error) {
	if k.Other != nil {
		if loss, err := marker.ReadIncident(ctx, k.Other); !loss.To.IsZero() || errors.Is(err, driver.ErrNoTable) {
			k.Other = nil
		}
	}
	var restored atomic.Int64
	group, writing := errgroup.WithContext(ctx)
	group.SetLimit(32)
	for _, e := range entries {
		group.Go(func() error {
			if k.Other != nil {
				if kept, err := k.Other.Get(writing, e.ID); err != nil || kept.State != driver.Free {
					return err
				}
			}
			_, swapped, err := k.Store.Swap(writing, e.ID, driver.Version{}, e)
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

// OnlyOtherLostData reports whether k.Other has an unacknowledged loss while k.Store has none.
func (k Admin) OnlyOtherLostData(ctx context.Context) bool {
	if k.Other == nil {
		return false
	}
	other, err := marker.ReadIncident(ctx, k.Other)
	if !other.Open() && !errors.Is(err, driver.ErrNoTable) {
		return false
	}
	_, _, err = k.AwaitLoss(ctx)
	return errors.Is(err, errNoWitness)
}

// lossTimeout is how long running instances may need to report a loss. They check every three seconds.
const lossTimeout = 10 * time.Second

var errNoWitness = errors.New("no instance that outlived a data loss has reported one, or it has been acknowledged")

// AwaitLoss returns the unacknowledged loss of k.Store, and the instances that had run before it. It waits for
// them, because instances can report a missing table only once it has been created again.
func (k Admin) AwaitLoss(ctx context.Context) (marker.Incident, roster.Roster, error) {
	for deadline := time.Now().Add(lossTimeout); ; {
		loss, lossErr := marker.ReadIncident(ctx, k.Store)
		runs, runsErr := roster.Read(ctx, k.Store)
		reported := loss.Open() && runs.Survived(loss.To)
		if err := cmp.Or(lossErr, runsErr); err != nil || reported {
			return loss, runs, err
		}
		if time.Now().After(deadline) || !driver.Sleep(ctx, 250*time.Millisecond) {
			return loss, runs, errNoWitness
		}
	}
}

// AcknowledgeLoss ends the data loss condition on all instances; see marker.Acknowledge. If there is none, it
// accepts the loss of a migration's other store, unless the migration is still configured.
func (k Admin) AcknowledgeLoss(ctx context.Context) (marker.Incident, error) {
	incident, err := marker.Acknowledge(ctx, k.Store)
	switch {
	case !errors.Is(err, marker.ErrNoIncident):
	case k.Other != nil:
		incident, err = marker.Acknowledge(ctx, k.Other)
	default:
		if removed, removeErr := marker.RemovePartner(ctx, k.Store); removed || removeErr != nil {
			incident, err = marker.Incident{To: time.Now(), Acknowledged: true}, removeErr
		}
	}
	if err != nil {
		return incident, err
	}
	return incident, k.appendAudit(ctx, Action{Action: ActionAcknowledge})
}
