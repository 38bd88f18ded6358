// Package marker detects a store that has lost acknowledged writes.
//
// Each instance owns one entry, the marker, and advances a counter in it with a compare-and-swap.
// Nothing else writes to that entry, so a conflict means that the store came back empty or older.
// Unlike a shared marker, it cannot be recreated or advanced by another instance, which would hide
// the loss. An instance that finds a loss adds it to the shared Incident.
//
// With wait_replicas, a lone instance misses a loss that occurs before a replica has confirmed any
// of its writes.
package marker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/task"
)

const (
	// interval is the time between two writes.
	interval = 3 * time.Second
	// retention is the marker's TTL. The markers of stopped instances are left to expire.
	retention = 24 * time.Hour
	// maxOutage is the time without a write after which a missing marker may simply have expired.
	maxOutage = retention - time.Hour
)

// A Loss describes a marker that went missing or reverted to an earlier value.
type Loss struct {
	Written, Found int       // values of the counter; Found is 0 if the marker was missing
	LastWrite      time.Time // when the store acknowledged Written
	From, Detected time.Time // when Found was written, if ever, and when it was read
}

// Watch maintains a marker in store until ctx is canceled, and calls report once for each loss that
// the marker reveals. It regularly passes the shared incident to show. It does not report store
// errors, which the health monitor already logs.
func Watch(ctx context.Context, store driver.Store, report func(Loss), show func(Incident)) {
	m := newMarker(store)
	var incident Incident
	var unshared []Loss // kept until the store accepts them
	for ok := true; ok; ok = task.Sleep(ctx, interval) {
		if loss, lost := m.advance(ctx); lost {
			report(loss)
			unshared = append(unshared, loss)
		}
		err := driver.Update(ctx, store, incidentID, incidentTTL, func(e driver.Entry) ([]byte, error) {
			stored := decodeIncident(e)
			incident = stored.with(unshared)
			if incident == stored || !incident.Open() {
				return nil, nil
			}
			return json.Marshal(incident)
		})
		if err == nil {
			unshared = nil
		}
		show(incident.with(unshared))
	}
}

type marker struct {
	store driver.Store
	id    driver.ID

	// The latest acknowledged write.
	version   driver.Version
	counter   int
	lastWrite time.Time

	// nextToken is reused until a write is acknowledged, so that the store recognizes a repetition
	// after a lost reply.
	nextToken driver.Token
	// tableLost is set from the report of a missing table until the next acknowledged write.
	tableLost bool
}

func newMarker(store driver.Store) *marker {
	return &marker{store: store, id: driver.MarkerPrefix + driver.ID(driver.NewToken()), nextToken: driver.NewToken()}
}

// advance increments the counter, and reports whether the store has lost the previous value.
func (m *marker) advance(ctx context.Context) (loss Loss, lost bool) {
	found, swapped, err := m.write(ctx, m.version, m.nextToken, m.counter+1, time.Now())
	loss = Loss{Written: m.counter, LastWrite: m.lastWrite, Detected: time.Now().Round(0)}
	reported := m.tableLost
	if errors.Is(err, driver.ErrNoTable) && m.counter > 0 {
		m.tableLost = true
		return loss, !reported
	}
	if err != nil || swapped {
		return Loss{}, false
	}

	var written int64
	if _, err := fmt.Sscan(string(found.Data), &loss.Found, &written); err == nil && loss.Found > 0 {
		loss.From = time.UnixMilli(written)
	}

	// Confirm the loss with a write, which a lagging read-only replica rejects. The write keeps the
	// old counter under a new token, so if its reply is lost, the next call finds the same loss.
	token := driver.NewToken()
	_, swapped, err = m.write(ctx, found.Version(), token, loss.Found, loss.From)
	switch {
	case errors.Is(err, driver.ErrFull):
		m.version = found.Version()
		m.counter = loss.Found
	case errors.Is(err, driver.ErrNotReplicated): // the loss is real even if no replica answers
		m.version = driver.Version{Token: token, State: driver.Recorded}
		m.counter = loss.Found
	case !swapped:
		return Loss{}, false
	}

	mayHaveExpired := found.State == driver.Free && time.Since(loss.LastWrite) >= maxOutage
	return loss, !mayHaveExpired && !reported
}

func (m *marker) write(
	ctx context.Context, expected driver.Version, token driver.Token, counter int, at time.Time,
) (driver.Entry, bool, error) {
	next := driver.Entry{
		State: driver.Recorded, Token: token, TTL: retention, Data: fmt.Append(nil, counter, at.UnixMilli()),
	}
	found, swapped, err := m.store.Swap(ctx, m.id, expected, next)
	if err != nil {
		return driver.Entry{}, false, err
	}
	if swapped {
		// Round(0) selects the wall clock, which keeps running while the machine is suspended.
		m.lastWrite = time.Now().Round(0)
		m.version = next.Version()
		m.counter = counter
		m.nextToken = driver.NewToken()
		m.tableLost = false
	}
	return found, swapped, nil
}
