package marker

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// A faultyStore injects one fault into each of the next calls to Swap.
type faultyStore struct {
	driver.Store
	faults []fault
}

type fault int

const (
	none fault = iota
	down
	full
	lostReply
)

func (s *faultyStore) Swap(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	f := none
	if len(s.faults) > 0 {
		f, s.faults = s.faults[0], s.faults[1:]
	}
	switch f {
	case down:
		return driver.Entry{}, false, errors.New("connection refused")
	case full:
		return driver.Entry{}, false, driver.ErrFull
	case lostReply:
		_, _, _ = s.Store.Swap(ctx, id, expected, next)
		return driver.Entry{}, false, errors.New("timeout")
	default:
		return s.Store.Swap(ctx, id, expected, next)
	}
}

func TestAdvance(t *testing.T) {
	const intact, empty = -1, 0
	for name, tc := range map[string]struct {
		revertTo int // value of the counter after the event
		outage   time.Duration
		faults   []fault
		losses   int
	}{
		"lost replies":                      {revertTo: intact, faults: []fault{lostReply, lostReply, down, none, lostReply}},
		"marker expired in an outage":       {revertTo: intact, outage: 2 * retention},
		"expired, then the store is full":   {revertTo: intact, outage: 2 * retention, faults: []fault{none, full, full, lostReply}},
		"empty":                             {revertTo: empty, losses: 1},
		"empty after an outage":             {revertTo: empty, outage: time.Hour, faults: []fault{down}, losses: 1},
		"empty and full":                    {revertTo: empty, faults: []fault{none, full, full, full}, losses: 1},
		"empty, and the confirmation fails": {revertTo: empty, faults: []fault{none, down, none, lostReply}, losses: 1},
		"older":                             {revertTo: 2, losses: 1},
		"older, and the confirmation fails": {revertTo: 1, faults: []fault{none, lostReply}, losses: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, s := t.Context(), &faultyStore{Store: memstore.Open(memstore.DefaultConfig())}
				defer s.Close()
				m, history := newMarker(s), []driver.Entry{{}}
				for range 3 {
					m.advance(ctx)
					e, _ := s.Get(ctx, m.id)
					history = append(history, e)
				}
				if tc.revertTo != intact {
					if _, swapped, err := s.Swap(ctx, m.id, m.version, history[tc.revertTo]); !swapped {
						t.Fatalf("revert the marker: %v", err)
					}
				}
				time.Sleep(tc.outage)
				newMarker(s).advance(ctx) // a new instance writes first
				s.faults = tc.faults
				var losses []Loss
				for range 10 {
					if loss, lost := m.advance(ctx); lost {
						losses = append(losses, loss)
					}
				}
				if len(losses) != tc.losses || tc.losses > 0 && (losses[0].Written != 3 || losses[0].Found != tc.revertTo) {
					t.Errorf("got losses %+v, want %d from 3 to %d", losses, tc.losses, tc.revertTo)
				}
				if tc.losses > 0 && losses[0].From.IsZero() != (tc.revertTo == empty) {
					t.Errorf("got a loss from %v", losses[0].From)
				}
			})
		})
	}
}

func TestIncidentWith(t *testing.T) {
	at := func(s int64) time.Time { return time.Unix(s, 0) }
	open, closed := Incident{From: at(10), To: at(20)}, Incident{From: at(10), To: at(20), Acknowledged: true}
	same, later := Loss{From: at(11), LastWrite: at(19), Detected: at(50)}, Loss{From: at(30), LastWrite: at(40), Detected: at(50)}
	for name, tc := range map[string]struct {
		before, want Incident
		loss         Loss
	}{
		"first loss":                     {Incident{}, Incident{From: at(30), To: at(50)}, later},
		"late report":                    {open, open, same},
		"late report, acknowledged":      {closed, closed, same},
		"later loss":                     {open, Incident{From: at(10), To: at(50)}, later},
		"later loss, after acknowledged": {closed, Incident{From: at(30), To: at(50)}, later},
	} {
		if got := tc.before.with([]Loss{tc.loss}); got != tc.want {
			t.Errorf("%s: got %#v, want %#v", name, got, tc.want)
		}
	}
}

func TestWatchSharesALossOnceTheStoreHasCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		old, empty := memstore.Open(memstore.DefaultConfig()), memstore.Open(memstore.DefaultConfig())
		defer old.Close()
		defer empty.Close()
		s, shown := &faultyStore{Store: old}, make(chan Incident)
		rounds := 0
		go Watch(ctx, s, func(Loss) {}, func(i Incident) {
			if rounds++; rounds == 1 {
				s.Store, s.faults = empty, []fault{none, none, full}
			}
			shown <- i
		})
		if before, after := <-shown, <-shown; before.Open() || !after.Open() {
			t.Fatalf("got %#v before the loss and %#v after it", before, after)
		}
		if _, err := Acknowledge(ctx, empty); !errors.Is(err, ErrNoIncident) {
			t.Fatalf("the full store has an incident: %v", err)
		}
		<-shown
		if _, err := Acknowledge(ctx, empty); err != nil || (<-shown).Open() {
			t.Errorf("the incident is still open: %v", err)
		}
	})
}
