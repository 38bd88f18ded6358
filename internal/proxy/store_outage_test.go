package proxy

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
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
