package migrate

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// A faultyStore calls hook before each Get, and fails if hook does.
type faultyStore struct {
	driver.Store
	hook func() error
}

func (s *faultyStore) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	if err := s.hook(); err != nil {
		return driver.Entry{}, err
	}
	return s.Store.Get(ctx, id)
}

type readOnlyStore struct{ driver.Store }

func (readOnlyStore) Swap(context.Context, driver.ID, driver.Version, driver.Entry) (driver.Entry, bool, error) {
	return driver.Entry{}, false, errors.New("read-only")
}

func healthy() error { return nil }
func down() error    { return errors.New("down") }

// A file is one configuration, with the operation that the request under test has under it.
type file struct {
	t      *testing.T
	name   string
	store  *faultyStore
	rule   policy.Rule
	ledger *dedup.Ledger
	op     policy.Operation
	step   *Migration // of the instance that runs this file
	other  *file
}

// withFiles runs test with the fake clock of testing/synctest.
func withFiles(t *testing.T, name string, test func(t *testing.T, old, next *file)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			old, next := newFile(t, "old"), newFile(t, "new")
			old.other, next.other = next, old
			for _, f := range []*file{old, next} {
				f.step = &Migration{Own: f.side(), Other: f.other.side(), FromOther: f == next}
				must(t, f.step.Start(t.Context(), zap.NewNop()))
			}
			test(t, old, next)
			time.Sleep(5 * time.Minute) // for the rollbacks
		})
	})
}

func newFile(t *testing.T, name string) *file {
	f := &file{t: t, name: name, store: &faultyStore{memstore.Open(memstore.DefaultConfig()), healthy}, rule: policy.DefaultRule()}
	t.Cleanup(func() { f.store.Close() })
	f.rule.Name, f.ledger = name, dedup.NewLedger(f.store, name)
	f.op = policy.Operation{
		ID: driver.ID(name + "-key"), Fingerprint: policy.Fingerprint{1}, ReplayScope: policy.ReplayScope{1}, Target: "/pay",
		TTL: time.Hour, UnknownTTL: time.Hour, UndeliveredTTL: time.Hour,
	}
	return f
}

func (f *file) side() Side {
	return Side{Name: f.name, Store: f.store, Shared: true, Routes: []policy.Rule{f.rule}}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// An entry describes what a store has under the request's key.
type entry struct {
	state   driver.State
	differs string // "fingerprint" or "scope" if another request created the entry
}

// put creates e without regard to the other store.
func (f *file) put(e entry) {
	op, ctx := f.op, f.t.Context()
	switch e.differs {
	case "fingerprint":
		op.Fingerprint[0]++
	case "scope":
		op.ReplayScope[0]++
	}
	switch e.state {
	case driver.Free:
	case driver.Claimed:
		f.claim(op)
	case driver.Unknown:
		must(f.t, f.claim(op).Claim.MarkUnknown(ctx, "reset"))
	case driver.Recorded:
		must(f.t, f.claim(op).Claim.Complete(ctx, &dedup.Record{Status: 201, Time: time.Now()}))
	}
}

func (f *file) claim(op policy.Operation) dedup.Decision {
	d := f.ledger.Claim(f.t.Context(), &f.rule, op)
	if d.Claim != nil {
		f.t.Cleanup(func() { _ = d.Claim.Release(context.Background()) }) // stops the renewals
	}
	return d
}

// recordRedirect records a 307 for the request, and returns the operation that follows it.
func (f *file) recordRedirect() policy.Operation {
	root, op := f.claim(f.op).Claim, f.op
	op.Target, op.Fingerprint = "/next", policy.Fingerprint{9}
	root.SetRedirect(op.Target)
	must(f.t, root.Complete(f.t.Context(), &dedup.Record{Status: 307, Time: time.Now()}))
	return op
}

func (f *file) state() driver.State {
	synctest.Wait()
	e, err := f.store.Store.Get(f.t.Context(), f.op.ID)
	must(f.t, err)
	return e.State
}

// locate returns the choice on the instance that runs f, and the file that serves the request.
func (f *file) locate() (*Choice, *file) {
	choice := f.step.Choose(f.op, f.other.op)
	if choice.Other {
		return choice, f.other
	}
	return choice, f
}

func outcome(d dedup.Decision) string {
	switch {
	case d.Claim != nil:
		return "executed"
	case d.Replay != nil:
		return "replayed"
	}
	return string(d.Rejection.Reason)
}

func wantOutcome(t *testing.T, d dedup.Decision, want string) {
	t.Helper()
	if got := outcome(d); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestBothStepsChooseTheBetterEntry(t *testing.T) {
	for _, differs := range []string{"fingerprint", "scope"} {
		ascending := []entry{
			{},
			{driver.Unknown, differs},
			{driver.Claimed, differs},
			{driver.Recorded, differs},
			{driver.Unknown, ""},
			{driver.Claimed, ""},
			{driver.Recorded, ""},
		}
		for i, inOld := range ascending {
			for j, inNew := range ascending {
				withFiles(t, fmt.Sprint(inOld, inNew), func(t *testing.T, old, next *file) {
					old.put(inOld)
					next.put(inNew)
					for _, running := range []*file{old, next} {
						want := next
						if i+j == 0 {
							want = running
						} else if i > j {
							want = old
						}
						if choice, got := running.locate(); got != want || choice.Err != nil {
							t.Errorf("running the %s file: got the %s file and error %v, want the %s file", running.name, got.name, choice.Err, want.name)
						}
					}
				})
			}
		}
	}
}

// A claim or an unknown outcome may be left over from a request that backed off, while the store that is down has
// the response.
func TestOnlyMatchingRecordDecidesDuringOutage(t *testing.T) {
	for _, e := range []entry{{}, {driver.Recorded, "fingerprint"}, {driver.Recorded, "scope"}, {driver.Claimed, ""}, {driver.Unknown, ""}, {driver.Recorded, ""}} {
		withFiles(t, fmt.Sprint(e), func(t *testing.T, old, next *file) {
			next.put(e)
			old.store.hook = down
			exists := e.state != driver.Free
			for _, running := range []*file{old, next} {
				if running == old && !exists {
					continue // the claim finds the outage
				}
				choice, got := running.locate()
				if decides := e == (entry{state: driver.Recorded}); (choice.Err == nil) != decides || choice.Found != exists || got != next {
					t.Errorf("running the %s file: got the %s file and %+v", running.name, got.name, choice)
				}
			}
		})
	}
}

func TestKeyIsFoundIfOnlyItsDataIsUnavailable(t *testing.T) {
	for name, newStore := range map[string]func() error{"healthy": healthy, "down": down} {
		withFiles(t, name, func(t *testing.T, old, next *file) {
			old.store.hook = func() error { return driver.Exists(down()) }
			next.store.hook = newStore
			if choice, _ := next.locate(); !choice.Found || choice.Err == nil {
				t.Errorf("got %+v, want a found key and an error", choice)
			}
		})
	}
}

// An attempt is a request on the instance that runs a file. Each call of advance accesses one store.
type attempt struct {
	running, serving *file
	choice           *Choice
	decision         dedup.Decision
	phase            int
}

const phases = 4

func (a *attempt) advance(t *testing.T) {
	switch a.phase++; {
	case a.phase == 1:
		a.choice, a.serving = a.running.locate()
	case a.phase == 2:
		a.decision = a.serving.claim(a.serving.op)
	case a.decision.Claim == nil:
	case a.phase == 3:
		a.decision = a.choice.Confirm(a.decision)
	default:
		must(t, a.decision.Claim.Complete(t.Context(), &dedup.Record{Status: 201, Time: time.Now()}))
	}
}

// interleavings returns every order in which two attempts with the given numbers of phases left can advance.
func interleavings(a, b int) (all []string) {
	if a+b == 0 {
		return []string{""}
	}
	for i, left := range [][2]int{{a - 1, b}, {a, b - 1}} {
		if min(left[0], left[1]) >= 0 {
			for _, rest := range interleavings(left[0], left[1]) {
				all = append(all, fmt.Sprint(i)+rest)
			}
		}
	}
	return all
}

// A rollback is asynchronous, so each order runs with one that is immediate and one that is late.
func TestEveryInterleavingExecutesOnce(t *testing.T) {
	for _, order := range interleavings(phases, phases) {
		for _, lateRollback := range []bool{false, true} {
			withFiles(t, fmt.Sprint(order, " ", lateRollback), func(t *testing.T, old, next *file) {
				testInterleaving(t, order, lateRollback, []*attempt{{running: old}, {running: next}})
			})
		}
	}
}

func testInterleaving(t *testing.T, order string, lateRollback bool, attempts []*attempt) {
	for _, f := range []*file{attempts[0].running, attempts[1].running} {
		if lateRollback {
			f.ledger = dedup.NewLedger(slowRelease{f.store}, f.name)
		}
	}
	for _, i := range order {
		attempts[i-'0'].advance(t)
		synctest.Wait()
	}
	time.Sleep(2 * time.Second)
	outcomes := map[string]int{outcome(attempts[0].decision): 1}
	outcomes[outcome(attempts[1].decision)]++
	for _, a := range attempts {
		retry := &attempt{running: a.running}
		for range phases {
			retry.advance(t)
		}
		if retry.decision.Rejection != nil {
			t.Errorf("a retry got %s", outcome(retry.decision))
		}
		outcomes[outcome(retry.decision)]++
	}
	if outcomes["executed"] != 1 || outcomes["replayed"]+outcomes["in_progress"] != 3 {
		t.Errorf("got outcomes %v, want one execution", outcomes)
	}
	if old, next := attempts[0].running.state(), attempts[1].running.state(); min(old, next) != driver.Free {
		t.Errorf("got states %v and %v, want the key in one store", old, next)
	}
}

// slowRelease delays the removal of entries by a second.
type slowRelease struct{ driver.Store }

func (s slowRelease) Swap(ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if next.State == driver.Free && next.TTL == 0 {
		time.Sleep(time.Second)
	}
	return s.Store.Swap(ctx, id, expected, next)
}

func TestFailedSecondReadRollsClaimBack(t *testing.T) {
	withFiles(t, "step 2", func(t *testing.T, old, next *file) {
		choice, _ := next.locate()
		old.store.hook = down
		wantOutcome(t, choice.Confirm(next.claim(next.op)), "store_unavailable")
		if state := next.state(); state != driver.Free {
			t.Errorf("got state %v, want a free key", state)
		}
	})
}

// The request was sent to the other file, but its entry is released before the claim.
func TestClaimInOtherStoreIsConfirmedInOwnStore(t *testing.T) {
	withFiles(t, "step 2", func(t *testing.T, old, next *file) {
		original := old.claim(old.op)
		choice, serving := next.locate()
		must(t, original.Claim.Release(t.Context()))
		next.put(entry{state: driver.Recorded})
		wantOutcome(t, choice.Confirm(serving.claim(serving.op)), "in_progress")
	})
}

func TestSameStoreUnderTwoNames(t *testing.T) {
	withFiles(t, "step 2", func(t *testing.T, old, next *file) {
		next.step.Other.Store, old.op = next.store, next.op
		choice, _ := next.locate()
		wantOutcome(t, choice.Confirm(next.claim(next.op)), "executed")
	})
}

// These claims continue an entry in the new store, while the old store has one too.
func TestContinuingClaims(t *testing.T) {
	takeOver := func(f *file) dedup.Decision {
		f.put(entry{state: driver.Unknown})
		f.rule.OnUnknownOutcome = policy.UnknownRelease
		return f.claim(f.op)
	}
	hop := func(f *file) dedup.Decision { return f.claim(f.recordRedirect()) }
	resend := func(f *file) dedup.Decision {
		f.rule.OnUnknownOutcome, f.op.Evidence = policy.UnknownResend, 1
		f.put(entry{state: driver.Unknown})
		return f.ledger.Resend(f.t.Context(), &f.rule, f.op, f.claim(f.op).Unresolved)
	}
	for _, c := range []struct {
		name  string
		claim func(*file) dedup.Decision
		inOld driver.State
		want  string
	}{
		{"takeover", takeOver, driver.Unknown, "executed"},
		{"takeover", takeOver, driver.Claimed, "in_progress"},
		{"hop", hop, driver.Unknown, "executed"},
		{"hop", hop, driver.Claimed, "in_progress"},
		{"resend", resend, driver.Free, "executed"},
		{"resend", resend, driver.Unknown, "outcome_unknown"}, // either operation ID may have taken effect
	} {
		withFiles(t, fmt.Sprint(c.name, " ", c.inOld), func(t *testing.T, old, next *file) {
			choice, _ := next.locate()
			d := c.claim(next)
			wantOutcome(t, d, "executed")
			old.put(entry{state: c.inOld})
			wantOutcome(t, choice.Confirm(d), c.want)
			if c.want == "outcome_unknown" && next.state() != driver.Unknown {
				t.Error("the rollback of a resend did not restore the unknown outcome")
			}
			_ = d.Claim.Release(t.Context())
		})
	}
}

// beginLookup leaves an unknown outcome in f's store, and starts a retry that reconciles it. The returned
// function ends the lookup with a found operation.
func (f *file) beginLookup() (end func() dedup.Decision) {
	f.rule.OnUnknownOutcome, f.rule.Reference, f.rule.Reconcile.URL = policy.UnknownReconcile, selector.Selector{JSON: "/ref"}, "/pay?ref={reference}"
	f.op.Request = f.rule.Describe(selector.Request{Method: "POST", Target: "/pay", Body: []byte(`{"ref":"a"}`)})
	f.put(entry{state: driver.Unknown})
	choice, _ := f.locate()
	retry := f.claim(f.op)
	return func() dedup.Decision {
		d, _ := choice.Wrap(f.ledger).Recover(f.t.Context(), &f.rule, *retry.Operation, retry.Unresolved, &dedup.Record{Status: 200, Time: time.Now()})
		return d
	}
}

func TestRecoveryConsidersRemainingStore(t *testing.T) {
	for name, c := range map[string]struct {
		duringLookup func(old *file)
		want         string
	}{
		"free":                    {func(*file) {}, "replayed"},
		"unknown":                 {func(old *file) { old.put(entry{state: driver.Unknown}) }, "replayed"},
		"another client's record": {func(old *file) { old.put(entry{driver.Recorded, "scope"}) }, "replayed"},
		"claimed":                 {func(old *file) { old.put(entry{state: driver.Claimed}) }, "outcome_unknown"},
		"recorded":                {func(old *file) { old.put(entry{state: driver.Recorded}) }, "outcome_unknown"},
		"down":                    {func(old *file) { old.store.hook = down }, "outcome_unknown"},
	} {
		withFiles(t, name, func(t *testing.T, old, next *file) {
			end := next.beginLookup()
			c.duringLookup(old)
			wantOutcome(t, end(), c.want)
			if state := next.state(); (state == driver.Recorded) != (c.want == "replayed") {
				t.Errorf("got state %v in the new store", state)
			}
		})
	}
	withFiles(t, "same store", func(t *testing.T, old, next *file) {
		next.step.Other.Store, old.op = next.store, next.op
		wantOutcome(t, next.beginLookup()(), "replayed")
	})
	withFiles(t, "fence fails", func(t *testing.T, old, next *file) {
		old.put(entry{state: driver.Unknown})
		next.step.Other.Store = readOnlyStore{old.store}
		wantOutcome(t, next.beginLookup()(), "outcome_unknown")
		if state := next.state(); state != driver.Unknown {
			t.Errorf("got state %v in the new store, want an unknown outcome", state)
		}
	})
	withFiles(t, "not for a hop", func(t *testing.T, old, next *file) {
		next.op = next.recordRedirect()
		end := next.beginLookup()
		old.store.hook = down
		wantOutcome(t, end(), "replayed")
	})
}

func TestRecoveryFencesHolderInRemainingStore(t *testing.T) {
	withFiles(t, "step 2", func(t *testing.T, old, next *file) {
		holder := old.claim(old.op).Claim
		_, _, err := old.store.Swap(t.Context(), old.op.ID, driver.Version{Token: holder.Token(), State: driver.Claimed}, driver.Entry{Lease: time.Millisecond})
		must(t, err)
		time.Sleep(2 * time.Millisecond)
		wantOutcome(t, next.beginLookup()(), "replayed")
		if err := holder.Complete(t.Context(), &dedup.Record{Status: 201, Time: time.Now()}); !errors.Is(err, dedup.ErrFenced) {
			t.Errorf("the holder's late write returned %v, want ErrFenced", err)
		}
	})
}
