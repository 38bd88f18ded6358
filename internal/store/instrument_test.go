package store_test

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/metrics"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
)

// slowStore takes one second for each call and returns err.
type slowStore struct {
	driver.Store
	err error
}

func (s slowStore) Swap(context.Context, driver.ID, driver.Version, driver.Entry) (driver.Entry, bool, error) {
	time.Sleep(time.Second)
	return driver.Entry{}, s.err == nil, s.err
}

func (s slowStore) Get(context.Context, driver.ID) (driver.Entry, error) {
	time.Sleep(time.Second)
	return driver.Entry{}, s.err
}

func (s slowStore) List(context.Context, driver.Filter, string, int) ([]driver.Entry, string, error) {
	time.Sleep(time.Second)
	return nil, "", s.err
}

// Each call's latency is reported with the right "op" label. Errors that do not reflect the store's
// health are not counted as failures.
func TestInstrument(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tc := range []struct {
			err    error
			failed int
		}{
			{nil, 0},
			{errors.New("connection reset"), 1},
			{context.DeadlineExceeded, 1},
			{fmt.Errorf("%w: %w", driver.ErrNotApplied, driver.ErrClosed), 0},
			{fmt.Errorf("%w: %w", driver.ErrNotApplied, context.Canceled), 0},
		} {
			m := metrics.New("test", metrics.Labels{})
			s := store.Instrument(slowStore{err: tc.err}, m)
			for id, changes := range map[driver.ID][]driver.Entry{
				"id":       {{State: driver.Claimed}, {Lease: time.Second}, {State: driver.Recorded, Data: []byte("record")}, {}},
				".probe.1": {{State: driver.Claimed}},
				".audit":   {{State: driver.Recorded}},
			} {
				for _, next := range changes {
					_, _, _ = s.Swap(t.Context(), id, driver.Version{}, next)
				}
			}
			_, _ = s.Get(t.Context(), "id")
			_, _, _ = s.List(t.Context(), driver.AllEntries, "", 1)
			page := httptest.NewRecorder()
			m.Handler().ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil))
			for _, op := range []string{"claim", "renew", "complete", "release", "ping", "shared", "get", "list"} {
				for _, line := range []string{
					fmt.Sprintf("store_duration_seconds_sum{op=%q} 1\n", op),
					fmt.Sprintf("store_failures_total{op=%q} %d\n", op, tc.failed),
				} {
					if !strings.Contains(page.Body.String(), "\nidemproxy_"+line) {
						t.Errorf("store error %v: metrics do not contain %q", tc.err, line)
					}
				}
			}
		}
	})
}

// A change of a record's TTL repeats its state, in order to keep its mark.
func TestChangeOfTTLIsNoCompletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := metrics.New("test", metrics.Labels{})
		next := driver.Entry{State: driver.Recorded, TTL: time.Hour, Mark: driver.Success}
		_, _, _ = store.Instrument(slowStore{}, m).Swap(t.Context(), "id", driver.Version{}, next)

		page := httptest.NewRecorder()
		m.Handler().ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil))
		if want := `idemproxy_store_duration_seconds_count{op="renew"} 1`; !strings.Contains(page.Body.String(), want) {
			t.Errorf("metrics do not contain %q", want)
		}
	})
}
