package health

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/dedup"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/pause"
	"idemproxy/internal/proxy/task"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// newMonitor returns a Monitor for an instance that always requires its store, and a function that stops it.
func newMonitor(store driver.Store, log *zap.Logger) (*Monitor, context.CancelFunc) {
	serving, stop := context.WithCancel(context.Background())
	return NewMonitor(serving, Options{
		Config: Config{ReadyRequiresStore: RequireStoreAlways}, Probe: dedup.NewLedger(store, "").Probe,
		Gate: pause.NewGate(nil, log), Background: task.NewGroup(log), Metrics: metrics.New("test"), Log: log,
	}), stop
}

// withSickStore runs fn in a synctest bubble, with a Monitor whose store has the given latency.
func withSickStore(t *testing.T, takes time.Duration, fn func(*testing.T, *Monitor, *sickStore, *observer.ObservedLogs)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &sickStore{Store: memstore.Open(memstore.DefaultConfig()), takes: takes}
		defer s.Close()
		core, logs := observer.New(zap.InfoLevel)
		m, stop := newMonitor(s, zap.New(core))
		defer stop()
		fn(t, m, s, logs)
	})
}

// A failingStore fails every write with an error that must not reach clients.
type failingStore struct{ driver.Store }

func (failingStore) Swap(context.Context, driver.ID, driver.Version, driver.Entry) (driver.Entry, bool, error) {
	return driver.Entry{}, false, errors.New("dial tcp 192.0.2.1: SEKRIT")
}

// probe sends a request to the admin handler, and returns the status, body and latency.
func probe(t *testing.T, change func(*Monitor), replace func(driver.Store) driver.Store, method, path string) (int, string, time.Duration) {
	t.Helper()
	store := memstore.Open(memstore.DefaultConfig())
	defer store.Close()
	m, stop := newMonitor(replace(store), zap.NewNop())
	defer stop()
	change(m)
	w, began := httptest.NewRecorder(), time.Now()
	m.Handler().ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w.Code, w.Body.String(), time.Since(began)
}

// A sickStore takes its time, and fails if it is told to.
type sickStore struct {
	driver.Store
	takes  time.Duration
	fails  atomic.Bool
	probes atomic.Int64
}

func (s *sickStore) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if next.State == driver.Claimed {
		s.probes.Add(1)
	}
	select {
	case <-time.After(s.takes):
	case <-ctx.Done():
		return driver.Entry{}, false, ctx.Err()
	}
	if s.fails.Load() {
		return driver.Entry{}, false, errors.New("READONLY at 192.0.2.1")
	}
	return s.Store.Swap(ctx, id, seen, next)
}

func metric(m *Monitor, line string) bool {
	w := httptest.NewRecorder()
	m.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	return strings.Contains(w.Body.String(), "\n"+line+"\n")
}

// TestManyAskAtOnce, of a store that is slow or hangs: each gets a response in a second, and the store
// has one probe at a time.
func TestManyAskAtOnce(t *testing.T) {
	for takes, want := range map[time.Duration]int{250 * time.Millisecond: 200, time.Hour: 503} {
		withSickStore(t, takes, func(t *testing.T, m *Monitor, s *sickStore, _ *observer.ObservedLogs) {
			var asking sync.WaitGroup
			for range 50 {
				asking.Go(func() {
					w, began := httptest.NewRecorder(), time.Now()
					m.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/readyz", nil))
					if took := time.Since(began); w.Code != want || took >= time.Second {
						t.Errorf("a store that takes %v: %d after %v", takes, w.Code, took)
					}
				})
			}
			asking.Wait()
			if n := s.probes.Load(); n != 1 {
				t.Errorf("a store that takes %v: %d probes", takes, n)
			}
		})
	}
}

// TestStoreIsWatched once a second, by however many requests that is asked for, until it can be used.
func TestStoreIsWatched(t *testing.T) {
	withSickStore(t, 0, func(t *testing.T, m *Monitor, s *sickStore, logs *observer.ObservedLogs) {
		fail := func(seconds int) int64 {
			before := s.probes.Load()
			for range seconds * 100 {
				m.WatchStore()
				time.Sleep(10 * time.Millisecond)
			}
			return s.probes.Load() - before
		}
		if n := fail(10); n > 11 {
			t.Errorf("%d probes in 10 s of a store that works", n)
		}
		s.fails.Store(true)
		began := time.Now()
		if n := fail(10); n < 9 || n > 11 || !metric(m, "idemproxy_not_ready 1") {
			t.Errorf("%d probes in 10 s of a store that fails", n)
		}
		if ready, all := m.Conditions(); ready || len(all) != 1 || all[0].Detail != "the store takes no writes" || all[0].Since.Sub(began) > time.Second {
			t.Errorf("ready: %v, troubles: %v", ready, all)
		}
		s.fails.Store(false)
		time.Sleep(5 * time.Second) // nobody asks any more
		if !metric(m, "idemproxy_not_ready 0") || m.watching.Load() != 0 {
			t.Error("it is not known that the store works again")
		}
		if logs.Len() != 2 {
			t.Errorf("the log has %v", logs.All())
		}
	})
}

// TestDrainingDuringAProbe: a probe that ends well does not make a replica ready that drains.
func TestDrainingDuringAProbe(t *testing.T) {
	withSickStore(t, 100*time.Millisecond, func(t *testing.T, m *Monitor, _ *sickStore, _ *observer.ObservedLogs) {
		go m.WatchStore()
		time.Sleep(50 * time.Millisecond)
		m.Drain()
		time.Sleep(time.Second)
		if !metric(m, "idemproxy_not_ready 1") {
			t.Error("it is ready by its metric")
		}
	})
}

func TestHungStoreDoesNotDelayReadiness(t *testing.T) {
	withSickStore(t, time.Hour, func(t *testing.T, m *Monitor, _ *sickStore, _ *observer.ObservedLogs) {
		m.options.ReadyRequiresStore = RequireStoreAtStartup
		m.storeHealth.Store(&storeHealth{started: true})
		w, began := httptest.NewRecorder(), time.Now()
		m.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/readyz", nil))
		if took := time.Since(began); w.Code != 200 || took > advisoryWait {
			t.Errorf("status %d after %v", w.Code, took)
		}
		time.Sleep(probeTimeout) // let the probe finish
	})
}

// A hangingStore responds only when it must.
type hangingStore struct{ driver.Store }

func (hangingStore) Swap(ctx context.Context, _ driver.ID, _ driver.Version, _ driver.Entry) (driver.Entry, bool, error) {
	<-ctx.Done()
	return driver.Entry{}, false, ctx.Err()
}

func TestAdmin(t *testing.T) {
	works := func(s driver.Store) driver.Store { return s }
	fails := func(s driver.Store) driver.Store {
		return failingStore{s}
	}
	nothing := func(*Monitor) {}
	draining := func(m *Monitor) { m.draining.Store(new(time.Time)) }
	storeless := func(m *Monitor) { m.options.ReadyRequiresStore = RequireStoreNever }
	for name, tc := range map[string]struct {
		method, path string
		store        func(driver.Store) driver.Store
		change       func(*Monitor)
		status       int
		body         string
	}{
		"healthz":                {"GET", "/healthz", fails, draining, 200, "ok\n"},
		"livez":                  {"GET", "/livez", fails, nothing, 200, "ok\n"},
		"startupz":               {"GET", "/startupz", fails, nothing, 200, "ok\n"},
		"readyz":                 {"GET", "/readyz?verbose", works, nothing, 200, "ready\n"},
		"HEAD":                   {"HEAD", "/readyz", works, nothing, 200, "ready\n"},
		"store fails":            {"GET", "/readyz", fails, nothing, 503, "not ready: the store can't be used; the proxy's log says why\n"},
		"store not required":     {"GET", "/readyz", fails, storeless, 200, "ready\n"},
		"draining":               {"GET", "/readyz", works, draining, 503, "not ready: it is draining, and serves on; only a restart makes it ready again\n"},
		"no pprof":               {"GET", "/debug/pprof/", works, nothing, 404, "404 page not found\n"},
		"nothing can be changed": {"POST", "/readyz", works, nothing, 405, "Method Not Allowed\n"},
	} {
		if status, body, _ := probe(t, tc.change, tc.store, tc.method, tc.path); status != tc.status || body != tc.body {
			t.Errorf("%s: %d %q, want %d %q", name, status, body, tc.status, tc.body)
		}
	}
}

// TestReadyInTime: a probe is given a second, and a store that hangs must not make it fail for
// another reason than the store.
func TestReadyInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hangs := func(s driver.Store) driver.Store { return hangingStore{s} }
		if status, _, took := probe(t, func(*Monitor) {}, hangs, "GET", "/readyz"); status != 503 || took >= time.Second || took < time.Second/2 {
			t.Errorf("status %d after %v", status, took)
		}
	})
}
