package marker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"idemproxy/internal/store/driver"
)

const (
	incidentID  driver.ID = ".dataloss"
	incidentTTL           = 90 * 24 * time.Hour // unless it is acknowledged
)

// An Incident covers all losses since the last acknowledgment. All instances share it.
type Incident struct {
	From         time.Time `json:"from,omitzero"` // earlier writes survived; zero if none is known to have
	To           time.Time `json:"to,omitzero"`   // when the latest loss was first detected
	Acknowledged bool      `json:"acknowledged"`
}

// Open reports whether there is a loss that no operator has acknowledged.
func (i Incident) Open() bool { return !i.To.IsZero() && !i.Acknowledged }

// String describes the time range of the lost writes.
func (i Incident) String() string {
	if i.From.IsZero() {
		return "the store may have lost every key written before " + i.To.UTC().Format(time.RFC3339)
	}
	return "the store lost keys written between " +
		i.From.UTC().Format(time.RFC3339) + " and " + i.To.UTC().Format(time.RFC3339)
}

// Advice describes an open incident, and tells the operator what to do.
func (i Incident) Advice() string {
	return i.String() + "; make the store durable, run `idemproxy keys acknowledge-loss`, and look for duplicates in the logs"
}

// with returns the incident that includes losses. An instance whose last write precedes i.To has
// found a loss that is already known, so its report does not undo an acknowledgment.
func (i Incident) with(losses []Loss) Incident {
	for _, loss := range losses {
		if loss.LastWrite.After(i.To) {
			if !i.Open() {
				i = Incident{From: loss.From}
			}
			i.To = loss.Detected
		}
		if loss.From.Before(i.From) {
			i.From = loss.From
		}
	}
	return i
}

// decodeIncident treats a corrupt entry as missing, so that the next loss replaces it.
func decodeIncident(e driver.Entry) (i Incident) {
	_ = json.Unmarshal(e.Data, &i)
	return i
}

// ReadIncident returns the latest incident, which is zero if there is none.
func ReadIncident(ctx context.Context, store driver.Store) (Incident, error) {
	e, err := store.Get(ctx, incidentID)
	return decodeIncident(e), err
}

// ErrNoIncident reports that there is nothing to acknowledge.
var ErrNoIncident = errors.New("the store has no unacknowledged data loss")

// Acknowledge closes the open incident for all instances, and returns it.
func Acknowledge(ctx context.Context, store driver.Store) (Incident, error) {
	e, err := store.Get(ctx, incidentID)
	if err != nil {
		return Incident{}, fmt.Errorf("read data loss: %w", err)
	}
	i := decodeIncident(e)
	if !i.Open() {
		return i, ErrNoIncident
	}
	i.Acknowledged = true
	data, _ := json.Marshal(i) // the times were decoded from JSON
	// Keep the entry for as long as another instance can still report the same loss.
	_, swapped, err := store.Swap(ctx, incidentID, e.Version(), driver.Entry{
		State: driver.Recorded, Token: driver.NewToken(), TTL: retention, Data: data,
	})
	if err == nil && !swapped {
		err = errors.New("the data loss changed concurrently; check the status and try again")
	}
	return i, err
}
