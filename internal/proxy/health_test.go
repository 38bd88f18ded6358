package proxy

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

	"idemproxy/internal/store/driver"
)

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

// withSickStore calls fn with a proxy, in a bubble where time passes at once.
func withSickStore(t *testing.T, takes time.Duration, fn func(*testing.T, *Proxy, *sickStore, *observer.ObservedLogs)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		o := options("http://127.0.0.1:1")
		defer o.Store.Close()
		s := &sickStore{Store: o.Store, takes: takes}
		core, logs := observer.New(zap.InfoLevel)
		o.Store, o.Log = s, zap.New(core)
		o.Admin.ReadyRequiresStore = RequireStoreAlways
		p, err := New(o)
		if err != nil {
			t.Fatal(err)
		}
		defer p.upstream.Close()
		defer p.stop()
		fn(t, p, s, logs)
	})
}

func metric(p *Proxy, line string) bool {
	w := httptest.NewRecorder()
	p.adminHandler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	return strings.Contains(w.Body.String(), "\n"+line+"\n")
}

// TestManyAskAtOnce, of a store that is slow or hangs: each gets a response in a second, and the store
// has one probe at a time.
func TestManyAskAtOnce(t *testing.T) {
	for takes, want := range map[time.Duration]int{250 * time.Millisecond: 200, time.Hour: 503} {
		withSickStore(t, takes, func(t *testing.T, p *Proxy, s *sickStore, _ *observer.ObservedLogs) {
			var asking sync.WaitGroup
			for range 50 {
				asking.Go(func() {
					w, began := httptest.NewRecorder(), time.Now()
					p.adminHandler().ServeHTTP(w, httptest.NewRequest("GET", "/readyz", nil))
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
	withSickStore(t, 0, func(t *testing.T, p *Proxy, s *sickStore, logs *observer.ObservedLogs) {
		fail := func(seconds int) int64 {
			before := s.probes.Load()
			for range seconds * 100 {
				p.WatchStore()
				time.Sleep(10 * time.Millisecond)
			}
			return s.probes.Load() - before
		}
		if n := fail(10); n > 11 {
			t.Errorf("%d probes in 10 s of a store that works", n)
		}
		s.fails.Store(true)
		began := time.Now()
		if n := fail(10); n < 9 || n > 11 || !metric(p, "idemproxy_not_ready 1") {
			t.Errorf("%d probes in 10 s of a store that fails", n)
		}
		if ready, all := p.Conditions(); ready || len(all) != 1 || all[0].Detail != "the store takes no writes" || all[0].Since.Sub(began) > time.Second {
			t.Errorf("ready: %v, troubles: %v", ready, all)
		}
		s.fails.Store(false)
		time.Sleep(5 * time.Second) // nobody asks any more
		if !metric(p, "idemproxy_not_ready 0") || p.watching.Load() != 0 {
			t.Error("it is not known that the store works again")
		}
		if logs.Len() != 2 {
			t.Errorf("the log has %v", logs.All())
		}
	})
}

// TestDrainingDuringAProbe: a probe that ends well does not make a replica ready that drains.
func TestDrainingDuringAProbe(t *testing.T) {
	withSickStore(t, 100*time.Millisecond, func(t *testing.T, p *Proxy, _ *sickStore, _ *observer.ObservedLogs) {
		go p.WatchStore()
		time.Sleep(50 * time.Millisecond)
		p.Drain("a test")
		time.Sleep(time.Second)
		if !metric(p, "idemproxy_not_ready 1") {
			t.Error("it is ready by its metric")
		}
	})
}

func TestHungStoreDoesNotDelayReadiness(t *testing.T) {
	withSickStore(t, time.Hour, func(t *testing.T, p *Proxy, _ *sickStore, _ *observer.ObservedLogs) {
		p.options.Admin.ReadyRequiresStore = RequireStoreAtStartup
		p.storeHealth.Store(&storeHealth{started: true})
		w, began := httptest.NewRecorder(), time.Now()
		p.adminHandler().ServeHTTP(w, httptest.NewRequest("GET", "/readyz", nil))
		if took := time.Since(began); w.Code != 200 || took > advisoryWait {
			t.Errorf("status %d after %v", w.Code, took)
		}
		p.stop()
		time.Sleep(readyTimeout) // let the probe finish
	})
}
