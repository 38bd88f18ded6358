package census

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// pageTime is how long a slowStore takes to list a page.
const pageTime = 10 * time.Millisecond

// A slowStore counts and delays calls to List. It returns every entry twice, as a store may.
type slowStore struct {
	driver.Store
	scans, pages atomic.Int64
	failures     atomic.Int64 // number of upcoming calls to List that fail
}

func (s *slowStore) List(ctx context.Context, filter driver.Filter, cursor string, limit int) ([]driver.Entry, string, error) {
	time.Sleep(pageTime)
	if s.failures.Load() > 0 {
		s.failures.Add(-1)
		return nil, "", errors.New("timeout")
	}
	if s.pages.Add(1); cursor == "" {
		s.scans.Add(1)
	}
	page, next, err := s.Store.List(ctx, filter, cursor, limit)
	return append(page, page...), next, err
}

// newStore returns a store with the given number of pages of records and one unknown outcome.
func newStore(t *testing.T, pages int) *slowStore {
	t.Helper()
	s := memstore.Open(memstore.DefaultConfig())
	t.Cleanup(func() { _ = s.Close() })
	rule := policy.DefaultRule()
	rule.Name = "pay"
	op := policy.Operation{ID: driver.ID(fmt.Sprintf("%043d", 0)), TTL: retention, UnknownTTL: retention}
	if err := dedup.NewLedger(s, "a").Claim(t.Context(), &rule, op).Claim.MarkUnknown(t.Context(), "reset"); err != nil {
		t.Fatal(err)
	}
	data := (&dedup.Record{Route: "pay", Time: time.Now()}).Encode()
	for i := 1; i < pages*pageSize; i++ {
		e := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: retention, Data: data}
		if _, _, err := s.Swap(t.Context(), driver.ID(fmt.Sprintf("%043d", i)), driver.Version{}, e); err != nil {
			t.Fatal(err)
		}
	}
	return &slowStore{Store: s}
}

// An instance runs a Census and keeps its latest summary.
type instance struct {
	latest atomic.Pointer[Summary]
	stop   func()
}

func start(t *testing.T, s driver.Store) *instance {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	inst := &instance{stop: func() { cancel(); running.Wait() }}
	running.Go(func() { Census{Keys: s, Coordination: s, Report: func(s Summary) { inst.latest.Store(&s) }}.Run(ctx) })
	t.Cleanup(inst.stop)
	return inst
}

func (inst *instance) wantOneKey(t *testing.T, since time.Time) {
	t.Helper()
	s := inst.latest.Load()
	if s == nil || len(s.Routes) != 1 || s.Routes["pay"].Keys != 1 || s.Routes["pay"].Oldest.Sub(since).Abs() > time.Second {
		t.Fatalf("got summary %+v, want one key of route pay, unknown since %v", s, since)
	}
}

// A scan of this store outlasts the lease, so the test also covers renewal.
func TestCostDoesNotGrowWithInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const period = 5 * time.Minute
		s, since := newStore(t, 150), time.Now()
		var all []*instance
		for range 20 {
			all = append(all, start(t, s))
		}
		time.Sleep(period)
		if busy := time.Duration(s.pages.Load()) * pageTime; busy > period/20 {
			t.Errorf("the instances listed for %v in %v, want at most 5%%", busy, period)
		}
		for _, inst := range all {
			inst.wantOneKey(t, since)
		}
	})
}

func TestSmallStoreIsScannedOncePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, 1)
		for range 20 {
			start(t, s)
			time.Sleep(time.Second)
		}
		time.Sleep(10*scanInterval - 20*time.Second)
		if n := s.scans.Load(); n < 5 || n > 10 {
			t.Errorf("got %d scans in 10 intervals, want 5 to 10", n)
		}
	})
}

func TestDeadScannerIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, since := newStore(t, 20), time.Now()
		dead := start(t, s)
		time.Sleep(time.Second)
		other := start(t, s)
		dead.stop()
		time.Sleep(pollInterval)
		if got := other.latest.Load(); got != nil {
			t.Errorf("got summary %+v before any scan finished", got)
		}
		time.Sleep(scanLease + pollInterval)
		other.wantOneKey(t, since)
	})
}

func TestFailingScansLeaveAStaleSummary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, since := newStore(t, 2), time.Now()
		s.failures.Store(1)
		inst := start(t, s)
		time.Sleep(pollInterval + time.Second)
		inst.wantOneKey(t, since) // the failed page was retried

		s.failures.Store(1 << 30)
		time.Sleep(time.Hour)
		late := start(t, s)
		synctest.Wait()
		late.wantOneKey(t, since)
		if age := time.Since(late.latest.Load().Finished); age < time.Hour {
			t.Errorf("the summary is %v old, want at least 1h", age)
		}
	})
}

// A crashed instance reports nothing, so its keys must be counted soon after their leases expire,
// even if a scan takes much longer than that.
func TestCrashIsCountedDuringLongScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &longScanStore{Store: newStore(t, 1).Store}
		all := []*instance{start(t, s), start(t, s)}
		rule := policy.DefaultRule()
		time.Sleep(longScan + time.Minute) // the second scan has begun
		claim := driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: rule.Lease, TTL: retention, Data: (&dedup.Record{Route: "crashed"}).Encode()}
		if _, _, err := s.Swap(t.Context(), driver.ID(fmt.Sprintf("%043d", pageSize)), driver.Version{}, claim); err != nil {
			t.Fatal(err)
		}
		finished := all[0].latest.Load().Finished
		time.Sleep(rule.Lease + time.Minute)
		for _, inst := range all {
			got := inst.latest.Load()
			if got.Routes["crashed"].Keys != 1 || got.Routes["pay"].Keys != 1 || got.Finished.Sub(finished).Abs() > time.Second {
				t.Errorf("got summary %+v, want one key on each route and the previous scan's time %v", got, finished)
			}
		}
	})
}

const longScan = 8 * time.Minute

// A longScanStore takes longScan to scan. Every minute, a page has all of its unknown outcomes.
type longScanStore struct{ driver.Store }

func (s *longScanStore) List(ctx context.Context, filter driver.Filter, cursor string, _ int) (page []driver.Entry, next string, err error) {
	const perPage = 5 * time.Second // including the pause
	time.Sleep(perPage / (pauseFactor + 1))
	elapsed := time.Duration(len(cursor)+1) * perPage
	if elapsed%time.Minute == 0 {
		page, _, err = s.Store.List(ctx, filter, "", 2*pageSize)
	}
	if elapsed < longScan {
		next = cursor + "."
	}
	return page, next, err
}

// Each instance is replaced long before it could finish a scan by itself.
func TestSuccessorContinuesScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, since := newStore(t, 200), time.Now()
		for range 10 {
			inst := start(t, s)
			time.Sleep(scanLease + 2*pollInterval + time.Second)
			inst.stop()
			if inst.latest.Load() != nil {
				inst.wantOneKey(t, since)
				return
			}
		}
		t.Errorf("none of %d scans has finished", s.scans.Load())
	})
}

func TestSuccessorCountsNoKeyTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, since := &longScanStore{Store: newStore(t, 1).Store}, time.Now()
		first := start(t, s)
		time.Sleep(longScan / 2)
		first.stop()
		successor := start(t, s)
		time.Sleep(longScan/2 + time.Minute)
		successor.wantOneKey(t, since)
	})
}

// A countingStore counts the reads of single keys.
type countingStore struct {
	driver.Store
	gets  atomic.Int64
	delay time.Duration // of each call to Get
}

func (s *countingStore) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	s.gets.Add(1)
	time.Sleep(s.delay)
	return s.Store.Get(ctx, id)
}

func TestErrorPagesAreReadOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &countingStore{Store: newStore(t, 1).Store} // its records are unmarked successes
		page := make([]byte, 60_000)
		put := func(n int, r dedup.Record) {
			id := driver.ID(fmt.Sprintf("e%042d", n))
			old, _ := s.Store.Get(t.Context(), id)
			e := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: retention, Data: r.Encode()}
			if _, _, err := s.Swap(t.Context(), id, old.Version(), e); err != nil {
				t.Fatal(err)
			}
		}
		put(1, dedup.Record{Route: "pay", Status: 500})
		put(2, dedup.Record{Route: "pay", Status: 500, Body: page})
		put(3, dedup.Record{Route: "pay", Status: 200, HidesError: true, Body: page})
		put(4, dedup.Record{Route: "pay", Status: 402, Body: page})

		var latest atomic.Pointer[Summary]
		go Census{Category: ServerErrors, Keys: s, Coordination: s.Store, Report: func(s Summary) { latest.Store(&s) }}.Run(t.Context())
		want := func(keys int, gets int64) {
			t.Helper()
			synctest.Sleep(time.Minute)
			if got := latest.Load().Routes["pay"].Keys; got != keys || s.gets.Load() != gets {
				t.Errorf("got %d errors and %d reads, want %d and %d", got, s.gets.Load(), keys, gets)
			}
		}
		want(3, 3)
		put(2, dedup.Record{Route: "pay", Status: 201, Body: page})
		want(2, 4)

		unreadable := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: retention, Data: []byte("encrypted")}
		if _, _, err := s.Swap(t.Context(), driver.ID(fmt.Sprintf("u%042d", 0)), driver.Version{}, unreadable); err != nil {
			t.Fatal(err)
		}
		want(2, 4)
		if got := latest.Load().Routes[""].Keys; got != 1 {
			t.Errorf("got %d errors without a route, want the unreadable one", got)
		}
	})
}

func TestSlowCountOfErrorsDelaysNoUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, since := newStore(t, 1).Store, time.Now()
		var counted atomic.Bool
		go Census{Category: ServerErrors, Keys: &longScanStore{s}, Coordination: s, Report: func(Summary) { counted.Store(true) }}.Run(t.Context())
		synctest.Sleep(time.Minute)
		inst := start(t, s)
		synctest.Sleep(time.Second)
		inst.wantOneKey(t, since)
		if counted.Load() {
			t.Error("the errors have a count before their first scan has ended")
		}
	})
}

// One read after another would outlast the scanner's lease on each page.
func TestErrorPagesInDistantStoreAreCountedWithinAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 3 * pageSize
		s := &countingStore{Store: newStore(t, 0).Store, delay: 50 * time.Millisecond}
		data := (&dedup.Record{Route: "pay", Status: 500, Body: make([]byte, 7000)}).Encode()
		for i := range keys {
			e := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: retention, Data: data}
			if _, _, err := s.Swap(t.Context(), driver.ID(fmt.Sprintf("e%042d", i)), driver.Version{}, e); err != nil {
				t.Fatal(err)
			}
		}

		var latest atomic.Pointer[Summary]
		go Census{Category: ServerErrors, Keys: s, Coordination: s.Store, Report: func(s Summary) { latest.Store(&s) }}.Run(t.Context())
		synctest.Sleep(time.Minute)
		if got := latest.Load(); got == nil || got.Routes["pay"].Keys != keys {
			t.Errorf("got summary %+v, want %d errors", got, keys)
		}
	})
}
