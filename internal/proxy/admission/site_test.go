package admission

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/server/backlog"
	"idemproxy/internal/server/limits"
	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
)

const (
	ms  = time.Millisecond
	sec = time.Second
)

// A site takes new keys through the real waits to a service, in virtual time. Unlike in package
// simulation, the service is any function, so it can have state, or call the site itself.
type site struct {
	*fixture
	began   time.Time
	clients sync.WaitGroup
}

func runSite(t *testing.T, test func(*site)) {
	run(t, func(f *fixture) {
		config := limits.Config{MaxConcurrent: 1024, MaxBufferedBytes: 256 * setting.MiB}
		f.setLimits(limits.New(config, 0, metrics.New("", metrics.Labels{}), zap.NewNop()))
		s := &site{fixture: f, began: time.Now()}
		test(s)
		s.clients.Wait()
		time.Sleep(2 * time.Minute) // for the remaining timers
	})
}

// during reports whether the current time is in a period since the site's start.
func (s *site) during(from, to time.Duration) bool {
	now := time.Since(s.began)
	return from <= now && now < to
}

// A service returns its status for the nth request of some traffic.
type service func(n int) int

// answer returns a service that answers with status after d.
func answer(status int, d time.Duration) service {
	return func(int) int {
		time.Sleep(d)
		return status
	}
}

// withOutages returns a service whose database is down between each pair of times.
func (s *site) withOutages(times ...time.Duration) service {
	return func(n int) int {
		for i := 0; i < len(times); i += 2 {
			if s.during(times[i], times[i+1]) {
				return answer(500, 10*ms)(n)
			}
		}
		return answer(200, 75*ms)(n)
	}
}

// traffic describes a series of keys, and counts what has become of them.
type traffic struct {
	name     string // of its keys
	from, to time.Duration
	rate     float64 // per second, at random intervals
	service  service
	rule     *policy.Rule // nil for the default

	path   func(n int) string // nil for /pay
	client func(n int) string // the Authorization header; nil for one client for each key
	tenant uint64

	keys, failed, rejected atomic.Int64
	mu                     sync.Mutex
	longestWait            time.Duration
}

func (tr *traffic) String() string {
	return fmt.Sprintf("of %d keys, %d failed and %d were rejected, and the longest wait took %v",
		tr.keys.Load(), tr.failed.Load(), tr.rejected.Load(), tr.longestWait)
}

// start schedules the keys of tr.
func (s *site) start(tr *traffic) *traffic {
	random := rand.New(rand.NewPCG(uint64(tr.from), uint64(tr.rate)))
	s.clients.Go(func() {
		time.Sleep(tr.from - time.Since(s.began))
		for n := 0; s.during(tr.from, tr.to); n++ {
			s.clients.Go(func() { s.call(tr, n) })
			time.Sleep(time.Duration((0.5 + random.Float64()) / tr.rate * float64(sec)))
		}
	})
	return tr
}

func (tr *traffic) request(n int) *http.Request {
	r := post("order")
	r.URL.Path = "/pay"
	if tr.path != nil {
		r.URL.Path = tr.path(n)
	}
	r.Header.Set("Authorization", fmt.Sprint(tr.name, n))
	if tr.client != nil {
		r.Header.Set("Authorization", tr.client(n))
	}
	return r
}

// call sends the nth key of tr, and returns its status, or 0 if the proxy has rejected it.
func (s *site) call(tr *traffic, n int) (status int) {
	a, rule := new(Admission), policy.DefaultRule()
	s.Begin(a, httptest.NewRecorder(), tr.request(n))
	defer a.End()
	_, rej := a.Memory.ReadBody(setting.MiB)
	w := &a.Waits
	w.Identify(cmp.Or(tr.rule, &rule), &policy.Operation{TenantDigest: tr.tenant})
	arrived := w.Arrive(driver.ID(fmt.Sprint(tr.name, tr.from, "-", n)))
	isAdmitted := rej == nil && a.Memory.TryTakeSlot() && s.awaitAll(w)

	tr.keys.Add(1)
	tr.mu.Lock()
	tr.longestWait = max(tr.longestWait, time.Since(arrived))
	tr.mu.Unlock()
	if !isAdmitted {
		tr.rejected.Add(1)
		return 0
	}

	send, sent := w.BeginSend(), time.Now()
	status = tr.service(n)
	if status == http.StatusInternalServerError {
		tr.failed.Add(1)
		send.EndWith500()
		return status
	}
	send.End(backlog.Served)
	s.Streaks.Succeeded(sent)
	return status
}

// awaitAll reports whether the request has got past all obstacles.
func (s *site) awaitAll(w *Waits) bool {
	for o := w.AdmitNewKey(); o != None; o = w.AdmitNewKey() {
		if w.Await(o, time.Hour) != nil {
			return false
		}
	}
	return true
}

// wantLost checks, once all clients are done, how many keys of tr got a 500.
func (s *site) wantLost(tr *traffic, atMost int64) {
	s.t.Helper()
	s.clients.Wait()
	s.t.Log(tr)
	if tr.failed.Load() > atMost {
		s.t.Errorf("want at most %d failed", atMost)
	}
}

// wantUnharmed checks, once all clients are done, that no key of tr was rejected or waited too
// long.
func (s *site) wantUnharmed(tr *traffic, longestWait time.Duration) {
	s.t.Helper()
	s.clients.Wait()
	s.t.Log(tr)
	if tr.rejected.Load() > 0 || tr.longestWait > longestWait {
		s.t.Errorf("want no rejection, and waits of at most %v", longestWait)
	}
}
