package proxy

import (
	"context"
	"errors"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/store/driver"
)

// A hangingStore responds only when it must.
type hangingStore struct{ driver.Store }

func (hangingStore) Swap(ctx context.Context, _ driver.ID, _ driver.Version, _ driver.Entry) (driver.Entry, bool, error) {
	<-ctx.Done()
	return driver.Entry{}, false, ctx.Err()
}

// probe asks the admin listener of a proxy with this store. It returns the status, the body, and
// how long that took.
func probe(t *testing.T, change func(*Proxy), replace func(driver.Store) driver.Store, method, path string) (int, string, time.Duration) {
	t.Helper()
	o := options("http://127.0.0.1:1")
	defer o.Store.Close()
	o.Store, o.Log = replace(o.Store), zap.NewNop()
	o.Admin.ReadyRequiresStore = RequireStoreAlways
	p, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	defer p.upstream.Close()
	defer p.stop()
	change(p)
	w, began := httptest.NewRecorder(), time.Now()
	p.adminHandler().ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w.Code, w.Body.String(), time.Since(began)
}

func TestAdmin(t *testing.T) {
	works := func(s driver.Store) driver.Store { return s }
	fails := func(s driver.Store) driver.Store {
		return &faultyStore{s, func(driver.ID, driver.Entry, func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
			return driver.Entry{}, false, errors.New("dial tcp 192.0.2.1: SEKRIT")
		}}
	}
	nothing := func(*Proxy) {}
	draining := func(p *Proxy) { p.draining.Store(new(time.Time)) }
	storeless := func(p *Proxy) { p.options.Admin.ReadyRequiresStore = RequireStoreNever }
	for name, tc := range map[string]struct {
		method, path string
		store        func(driver.Store) driver.Store
		change       func(*Proxy)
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
		if status, _, took := probe(t, func(*Proxy) {}, hangs, "GET", "/readyz"); status != 503 || took >= time.Second || took < time.Second/2 {
			t.Errorf("status %d after %v", status, took)
		}
	})
}
