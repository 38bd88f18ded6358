package proxy

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// An unreadableStore fails every Get. Claims still work, because they use Swap.
type unreadableStore struct{ driver.Store }

func (unreadableStore) Get(context.Context, driver.ID) (driver.Entry, error) {
	return driver.Entry{}, errors.New("the store is down")
}

// upstream_unreachable tells the client that its key is free, which the proxy can't know without
// the store.
func TestOutageOfBothUpstreamAndStore(t *testing.T) {
	t.Parallel()
	o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }), ruleFor("/pay", func(*policy.Rule) {}))
	o.Server.OutageTimeout, o.Upstream.HealthPath, o.Store = 300*time.Millisecond, "/up", unreadableStore{o.Store}
	f := newTestProxy(t, o)
	for key := 0; f.logs.FilterMessage("upstream is down").Len() == 0; key++ {
		f.send(post("/pay", strconv.Itoa(key)))
	}
	if _, body := f.send(post("/pay", "0")); !strings.Contains(body, `"code":"store_unavailable"`) {
		t.Errorf("the retry of a forwarded request got %s, want store_unavailable", body)
	}
}

// A broken vanishingStore fails each write, and fails each read after it has found the key.
type vanishingStore struct {
	driver.Store
	broken, wasRead atomic.Bool
}

func (s *vanishingStore) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	if !s.broken.Load() || !driver.IsListed(id) {
		return s.Store.Get(ctx, id)
	}
	s.wasRead.Store(true)
	return driver.Entry{}, driver.Exists(errors.New("the store is down"))
}

func (s *vanishingStore) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if s.broken.Load() {
		return driver.Entry{}, false, driver.NotApplied(errors.New("the store is down"))
	}
	return s.Store.Swap(ctx, id, seen, next)
}

// The request reads its key while it waits for the upstream, which then recovers.
func TestFailedReadThatFoundTheKeyPreventsPassThrough(t *testing.T) {
	t.Parallel()
	store := &vanishingStore{}
	upstream := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		if !store.wasRead.Load() {
			w.WriteHeader(http.StatusBadGateway)
		}
	})
	o := options(upstream, ruleFor("/pay", func(r *policy.Rule) { r.OnStoreFailure = policy.StorePassThrough }))
	store.Store = o.Store
	o.Server.OutageTimeout, o.Upstream.HealthPath, o.Store = time.Second, "/up", store
	f := newTestProxy(t, o)
	for key := 0; f.logs.FilterMessage("upstream is down").Len() == 0; key++ {
		f.send(post("/pay", strconv.Itoa(key)))
	}

	store.broken.Store(true)
	if _, body := f.send(post("/pay", "0")); !strings.Contains(body, `"code":"store_unavailable"`) {
		t.Errorf("the retry of a forwarded request got %q, want store_unavailable", body)
	}
}
