package dedup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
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

const (
	lease = 30 * time.Second
	ttl   = 100*time.Second + 500*time.Millisecond
)

// brief is a rule of this file's durations.
func brief(t testing.TB) *policy.Rule {
	return rule(t, func(r *policy.Rule) { r.Lease, r.TTL = lease, ttl })
}

// operation is what a request with a key asks for.
func operation(t testing.TB, r *policy.Rule, key, body string) dedup.Operation {
	t.Helper()
	none := func(string) []string { return nil }
	scope, rejection := r.Scope(none, nil)
	if rejection != nil {
		t.Fatal(rejection)
	}
	op, rejection := r.Operation(scope, policy.Key(key), policy.Request{Method: "POST", Target: "/payments", Header: none, Body: []byte(body)})
	if rejection != nil {
		t.Fatal(rejection)
	}
	return dedup.Operation{Operation: op}
}

// bubble runs a test in which time costs nothing, with a store in memory.
func bubble(t *testing.T, run func(t *testing.T, store driver.Store)) {
	synctest.Test(t, func(t *testing.T) {
		store := memstore.Open(memstore.DefaultConfig())
		defer store.Close()
		run(t, store)
	})
}

// said is a decision in a word.
func said(d dedup.Decision) string {
	switch {
	case d.Claim != nil && d.TakenOver:
		return "taken over"
	case d.Claim != nil:
		return "claimed"
	case d.Replay != nil:
		return "replayed"
	default:
		return string(d.Rejection.Reason)
	}
}

// A life is a key with two replicas, and what must be true of it. The model is a few lines; all
// sequences of events up to a length are tried.
type life struct {
	ledgers [2]*dedup.Ledger
	rule    *policy.Rule
	op      dedup.Operation
	claims  [2]*dedup.Claim

	state   string    // free, claimed, unknown or recorded
	holder  int       // of a claim
	since   time.Time // when it was claimed
	dead    bool      // the holder renews it no more
	marked  bool      // an unknown outcome that the holder has marked so
	expires time.Time // but not before a living claim
}

const maxEvents = 6

// leaseEnd is when the lease of a claim ends that is renewed no more from now on.
func (l *life) leaseEnd() time.Time {
	return l.since.Add(time.Since(l.since).Truncate(lease / 3)).Add(lease)
}

// pass lets time pass.
func (l *life) pass(d time.Duration) {
	time.Sleep(d) // longer than a lease
	if l.state == "claimed" && l.dead {
		l.state = "unknown"
	}
	if l.state != "claimed" && !time.Now().Before(l.expires) {
		l.state = "free"
	}
}

// stop makes the claim one that is renewed no more.
func (l *life) stop() {
	if !l.dead {
		l.expires = l.leaseEnd().Add(ttl)
	}
	l.dead = true
}

// events are what can happen now.
func (l *life) events() []string {
	all := []string{"claim 0", "claim 1", "lease passes", "ttl passes"}
	for i, c := range l.claims {
		if c != nil {
			for _, verb := range []string{"complete", "unknown", "release", "die"} {
				all = append(all, fmt.Sprintf("%s %d", verb, i))
			}
		}
	}
	return all
}

// play lets an event happen. It returns what the ledger did and what the model wants.
func (l *life) play(ctx context.Context, event string) (got, want string) {
	var i int
	verb, number, _ := strings.Cut(event, " ")
	_, _ = fmt.Sscan(number, &i)
	mine := l.holder == i && (l.state == "claimed" || l.state == "unknown" && !l.marked)
	switch verb {
	case "lease":
		l.pass(lease + time.Second)
	case "ttl":
		l.pass(ttl)
	case "die":
		l.claims[i].Die()
		if mine {
			l.stop()
		}
	case "claim":
		d := l.ledgers[i].Claim(ctx, l.rule, l.op)
		want = map[string]string{"free": "claimed", "claimed": "in_progress", "unknown": "outcome_unknown", "recorded": "replayed"}[l.state]
		if l.state == "unknown" && l.rule.OnUnknownOutcome == policy.UnknownRelease {
			want = "taken over"
		}
		if want == "claimed" || want == "taken over" {
			if l.claims[i] != nil {
				l.claims[i].Die() // it has lost the key; nobody ends it any more
			}
			l.claims[i], l.state, l.holder, l.dead, l.marked = d.Claim, "claimed", i, false, false
			l.since, l.expires = time.Now(), time.Now().Add(ttl)
		}
		return said(d), want
	default:
		return l.end(ctx, verb, i, mine)
	}
	return "", ""
}

func (l *life) end(ctx context.Context, verb string, i int, mine bool) (got, want string) {
	c, err := l.claims[i], error(nil)
	l.claims[i] = nil
	releases := verb == "release" || verb == "unknown" && l.rule.OnUnknownOutcome == policy.UnknownRelease
	switch {
	case releases:
		err = c.Release(ctx)
	case verb == "unknown":
		err = c.Unknown(ctx, "test")
	default:
		err = c.Complete(ctx, &dedup.Record{Status: 200, Time: time.Now()})
	}
	wasFree := l.state == "free"
	switch {
	case mine && releases:
		l.state = "free"
	case mine && verb == "unknown":
		l.stop()
		l.state, l.marked, l.expires = "unknown", true, time.Now().Add(ttl)
	case verb == "complete" && (mine || wasFree): // a response is not lost, though its claim is gone
		l.state, l.expires = "recorded", time.Now().Add(ttl)
	case wasFree && releases:
	default:
		return fmt.Sprint(err), dedup.ErrFenced.Error()
	}
	return fmt.Sprint(err), "<nil>"
}

// TestLifeOfAKey tries every sequence of events: what two replicas are told of a key is what
// contract and model say.
func TestLifeOfAKey(t *testing.T) {
	for _, policy := range []policy.UnknownOutcome{policy.UnknownHold, policy.UnknownRelease} {
		t.Run(string(policy), func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T, store driver.Store) {
				r := brief(t)
				r.OnUnknownOutcome = policy
				ledgers := [2]*dedup.Ledger{dedup.NewLedger(store, "a"), dedup.NewLedger(store, "b")}
				lives := 0
				var try func(events []string)
				try = func(events []string) {
					lives++
					l := &life{ledgers: ledgers, rule: r, state: "free", op: operation(t, r, fmt.Sprint("key-", lives), "")}
					for _, event := range events {
						if got, want := l.play(t.Context(), event); got != want {
							t.Fatalf("%s: the last is %q, want %q", strings.Join(events, ", "), got, want)
						}
					}
					next := l.events()
					for _, c := range l.claims {
						if c != nil {
							c.Die()
						}
					}
					if len(events) < maxEvents {
						for _, event := range next {
							try(append(slices.Clip(events), event))
						}
					}
				}
				try([]string{"claim 0"})
				t.Logf("%d lives", lives)
			})
		})
	}
}

// A faulty store does what it is told and loses the reply, or fails first.
type faulty struct {
	driver.Store
	lose, fail atomic.Int64
	calls      atomic.Int64
	late       func() // does what failed
	slow       time.Duration
	room       int // for Data; 0: no bound
	forgets    bool

	mu      sync.Mutex
	hanging bool
	sent    []func() // while it hangs
}

func (f *faulty) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	if f.forgets {
		return driver.Entry{}, nil
	}
	return f.Store.Get(ctx, id)
}

// hang keeps the store from responding. When it goes on it does all that it was sent meanwhile, one
// half a little later.
func (f *faulty) hang(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hanging = on
	for i, do := range f.sent {
		time.AfterFunc(time.Duration(i%2)*time.Second/2, do)
	}
	f.sent = nil
}

// hangs reports whether the store hangs, and keeps what it was sent.
func (f *faulty) hangs(do func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hanging {
		f.sent = append(f.sent, do)
	}
	return f.hanging
}

func (f *faulty) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	f.calls.Add(1)
	if f.hangs(func() { _, _, _ = f.Store.Swap(context.Background(), id, seen, next) }) {
		return driver.Entry{}, false, context.DeadlineExceeded
	}
	time.Sleep(f.slow)
	if f.room > 0 && len(next.Data) > f.room {
		return driver.Entry{}, false, fmt.Errorf("%w: %w", driver.ErrNotApplied, driver.ErrFull)
	}
	if f.fail.Add(-1) >= 0 {
		f.late = func() { _, _, _ = f.Store.Swap(context.WithoutCancel(ctx), id, seen, next) }
		return driver.Entry{}, false, io.ErrUnexpectedEOF
	}
	found, swapped, err := f.Store.Swap(ctx, id, seen, next)
	if f.lose.Add(-1) >= 0 {
		return driver.Entry{}, false, io.ErrUnexpectedEOF
	}
	return found, swapped, err
}

// TestClaimsInDoubt: a store hangs. When it goes on it takes all claims that it was sent, some of
// them later than their first release. All keys can be used again, but for those beyond a bound,
// which are told.
func TestClaimsInDoubt(t *testing.T) {
	const keys, room = 1100, 1000
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store}
		ledger, other, r := dedup.NewLedger(f, "a"), dedup.NewLedger(store, "b"), brief(t)
		op := func(i int) dedup.Operation { return dedup.Operation{ID: driver.ID(fmt.Sprint("key-", i)), TTL: ttl} }
		ledger.BoundWithdrawals(room)
		f.hang(true)
		for i := range keys {
			if d := ledger.Claim(t.Context(), r, op(i)); said(d) != "store_unavailable" || d.Stuck != (i >= room) {
				t.Fatalf("claim %d without a reply: %s, stuck: %v", i, said(d), d.Stuck)
			}
		}
		time.Sleep(time.Minute)
		f.hang(false)
		time.Sleep(10 * time.Second)
		for i := range keys {
			want := "claimed"
			if i >= room {
				want = "in_progress"
			}
			d := other.Claim(t.Context(), r, op(i))
			if said(d) != want {
				t.Fatalf("key %d is %s, want %s", i, said(d), want)
			}
			if d.Claim != nil {
				d.Claim.Die()
			}
		}
	})
}

// TestAClaimThatComesLate is withdrawn, also if another had the key when it was to be.
func TestAClaimThatComesLate(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store}
		ledger, r := dedup.NewLedger(f, "a"), brief(t)
		op := operation(t, r, "key", "")
		f.fail.Store(1)
		ledger.Claim(t.Context(), r, op)
		other := ledger.Claim(t.Context(), r, op).Claim
		synctest.Wait() // for the first attempt to withdraw it
		if err := other.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		f.late()
		time.Sleep(2 * time.Second)
		if d := ledger.Claim(t.Context(), r, op); said(d) != "claimed" {
			t.Errorf("the retry is told %s", said(d))
		}
	})
}

// TestAClaimThatComesAMinuteLate is withdrawn. One that comes much later is not.
func TestAClaimThatComesAMinuteLate(t *testing.T) {
	for late, want := range map[time.Duration]string{
		2 * time.Second: "claimed", 25 * time.Second: "claimed", 32 * time.Second: "claimed", time.Minute: "claimed",
		2 * time.Minute: "outcome_unknown",
	} {
		bubble(t, func(t *testing.T, store driver.Store) {
			f := &faulty{Store: store}
			r := brief(t)
			op := operation(t, r, "key", "")
			f.fail.Store(1)
			dedup.NewLedger(f, "a").Claim(t.Context(), r, op)
			time.Sleep(late)
			f.late()
			time.Sleep(lease)
			if d := dedup.NewLedger(store, "b").Claim(t.Context(), r, op); said(d) != want {
				t.Errorf("%v late: the retry is told %s, want %s", late, said(d), want)
			}
		})
	}
}

// noReleases is a store that no release reaches, while failing is set.
type noReleases struct {
	driver.Store
	failing atomic.Bool
}

func (s *noReleases) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	if next.State == driver.Free && s.failing.Load() {
		return driver.Entry{}, false, io.ErrUnexpectedEOF
	}
	return s.Store.Swap(ctx, id, seen, next)
}

// TestAClaimThatIsBeingWithdrawn is in progress after its lease too: its replica knows that nothing was executed.
func TestAClaimThatIsBeingWithdrawn(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store}
		s := &noReleases{Store: f}
		ledger, r := dedup.NewLedger(s, "a"), brief(t)
		op := operation(t, r, "key", "")
		f.lose.Store(1)
		s.failing.Store(true)
		ledger.Claim(t.Context(), r, op)
		for _, want := range []string{"in_progress", "claimed"} {
			time.Sleep(2 * lease)
			if d := ledger.Claim(t.Context(), r, op); said(d) != want {
				t.Errorf("the retry is told %s, want %s", said(d), want)
			}
			s.failing.Store(false)
		}
	})
}

// TestASmallResponseWaitsForRoom: a store that is full for a moment does not cost a client its response.
func TestASmallResponseWaitsForRoom(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store, room: 500}
		ledger, r := dedup.NewLedger(f, "a"), brief(t)
		op := operation(t, r, "key", "")
		c, record := ledger.Claim(t.Context(), r, op).Claim, &dedup.Record{Status: 201, Body: make([]byte, 10_000)}
		if err := c.Complete(t.Context(), record); !errors.Is(err, driver.ErrFull) {
			t.Fatalf("without room: %v", err)
		}
		f.room = 0
		if err := c.Complete(t.Context(), record); err != nil {
			t.Fatal(err)
		}
		if d := ledger.Claim(t.Context(), r, op); d.Replay == nil || len(d.Replay.Body) != 10_000 {
			t.Errorf("the retry is told %s", said(d))
		}
	})
}

// TestARecordIsPersisted: a store that fails at the end of a request gets the record later, also
// after the lease.
func TestARecordIsPersisted(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store}
		ledger, r := dedup.NewLedger(f, "a"), brief(t)
		op := operation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		f.fail.Store(100) // most of a minute
		record := &dedup.Record{Status: 201, Body: []byte("paid")}
		end := func(ctx context.Context) error { return c.Complete(ctx, record) }
		if err := end(t.Context()); err == nil {
			t.Fatal("the store failed, and Complete did not")
		}
		began := time.Now()
		if err := c.Persist(t.Context(), end); err != nil {
			t.Fatal(err)
		}
		if time.Since(began) < lease {
			t.Fatalf("it took %v: less than a lease", time.Since(began))
		}
		if d := ledger.Claim(t.Context(), r, op); d.Replay == nil || string(d.Replay.Body) != "paid" || d.Replay.Status != 201 {
			t.Fatalf("the retry is told %s", said(d))
		}
	})
}

// TestAnUnknownOutcomeIsPersisted: until the store takes it the key is in progress, also after the
// lease, and then its outcome is unknown at once.
func TestAnUnknownOutcomeIsPersisted(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		op := operation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		c.Die()
		time.Sleep(2 * lease)
		err := c.Persist(t.Context(), func(ctx context.Context) error {
			if d := ledger.Claim(ctx, r, op); !d.InProgress() || d.Rejection.RetryAfter != time.Second {
				t.Errorf("before, the retry is told %s, and to come back after %v", said(d), d.Rejection.RetryAfter)
			}
			return c.Unknown(ctx, "timeout")
		})
		if err != nil {
			t.Fatal(err)
		}
		if d := ledger.Claim(t.Context(), r, op); said(d) != "outcome_unknown" {
			t.Errorf("afterwards the retry is told %s", said(d))
		}
	})
}

// TestALateClaim: who learns of its claim after the lease does not execute.
func TestALateClaim(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		r := brief(t)
		op := operation(t, r, "key", "")
		d := dedup.NewLedger(&faulty{Store: store, slow: lease + time.Second}, "a").Claim(t.Context(), r, op)
		if said(d) != "store_unavailable" || d.Stuck {
			t.Errorf("it is %s", said(d))
		}
		defer time.Sleep(time.Hour) // until it has been withdrawn for the last time
		time.Sleep(3 * lease)       // until it has been withdrawn
		if e, err := store.Get(t.Context(), op.ID); err != nil || e.State != driver.Free {
			t.Errorf("afterwards there is state %d, %v", e.State, err)
		}
	})
}

// TestARecordThatDoesNotFit, as on a full disk, is replaced by a small one, so that the key never
// runs again.
func TestARecordThatDoesNotFit(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(&faulty{Store: store, room: 500}, "a"), brief(t)
		op := operation(t, r, "key", "")
		record := &dedup.Record{Status: 201, Body: make([]byte, 100_000)}
		if err := ledger.Claim(t.Context(), r, op).Claim.Complete(t.Context(), record); err != nil || !record.NotStored {
			t.Fatalf("%v, not stored: %v", err, record.NotStored)
		}
		if d := ledger.Claim(t.Context(), r, op); said(d) != "response_not_stored" {
			t.Errorf("the retry is told %s", said(d))
		}
	})
}

// TestWait: however many wait for a key, the store is asked a few times a second, and all get
// the response.
func TestWait(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store}
		here, elsewhere, r := dedup.NewLedger(f, "a"), dedup.NewLedger(store, "b"), brief(t)
		for _, holder := range []*dedup.Ledger{here, elsewhere} {
			op := operation(t, r, fmt.Sprintf("key-%p", holder), "")
			c := holder.Claim(t.Context(), r, op).Claim
			f.calls.Store(0)
			var all sync.WaitGroup
			var replays atomic.Int64
			for range 500 {
				all.Go(func() {
					if d := here.Wait(t.Context(), r, op); d.Replay != nil {
						replays.Add(1)
					}
				})
			}
			time.Sleep(10 * time.Second)
			calls := f.calls.Load()
			began := time.Now()
			if err := c.Complete(t.Context(), &dedup.Record{Status: 200}); err != nil {
				t.Fatal(err)
			}
			all.Wait()
			if waited := time.Since(began); replays.Load() != 500 || calls > 50 || holder == here && waited > 0 || waited > 250*time.Millisecond {
				t.Errorf("%d replays, %d calls in 10 s, and %v after the end", replays.Load(), calls, waited)
			}
		}
	})
}

// TestWaitTakesAFreeKey: when the running request provably did not happen, one of those who wait
// executes, and the others go on waiting. One whose client leaves holds nothing.
func TestWaitTakesAFreeKey(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		op := operation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		gone, leave := context.WithCancel(t.Context())
		decisions := make(chan dedup.Decision, 10)
		for i := range 10 {
			ctx := t.Context()
			if i%2 == 0 {
				ctx = gone
			}
			go func() { decisions <- ledger.Wait(ctx, r, op) }()
		}
		time.Sleep(time.Second)
		leave()
		for range 5 {
			if d := <-decisions; said(d) != "in_progress" {
				t.Errorf("who left is told %s", said(d))
			}
		}
		if err := c.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		d := <-decisions
		if d.Claim == nil {
			t.Fatalf("the first is told %s", said(d))
		}
		if err := d.Claim.Complete(t.Context(), &dedup.Record{Status: 200}); err != nil {
			t.Fatal(err)
		}
		for range 4 {
			if d := <-decisions; d.Replay == nil {
				t.Errorf("another is told %s", said(d))
			}
		}
	})
}

// TestWhoLeavesDuringItsClaim executes nothing, and the key is free again.
func TestWhoLeavesDuringItsClaim(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		r := brief(t)
		op := operation(t, r, "key", "")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if d := dedup.NewLedger(&faulty{Store: store, slow: 2 * time.Second}, "a").Wait(ctx, r, op); said(d) != "in_progress" {
			t.Errorf("who left is told %s", said(d))
		}
		defer time.Sleep(time.Hour) // until it has been withdrawn for the last time
		time.Sleep(lease / 2)       // until it has been withdrawn
		if e, err := store.Get(t.Context(), op.ID); err != nil || e.State != driver.Free {
			t.Errorf("afterwards there is state %d, %v", e.State, err)
		}
	})
}

// TestTheStoresClockGoesBack: a claim whose lease is much longer than its holder made it is
// given the right one, so that the key of a dead replica is not in progress for an hour.
func TestTheStoresClockGoesBack(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		op := operation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		c.Die()
		e, err := store.Get(t.Context(), op.ID)
		if err != nil {
			t.Fatal(err)
		}
		if _, swapped, err := store.Swap(t.Context(), op.ID, e.Version(), driver.Entry{Lease: time.Hour, TTL: 24 * time.Hour}); err != nil || !swapped {
			t.Fatal(swapped, err)
		}
		for _, want := range []string{"in_progress", "in_progress", "outcome_unknown"} {
			if d := ledger.Claim(t.Context(), r, op); said(d) != want {
				t.Errorf("told %s, want %s", said(d), want)
			}
			time.Sleep(lease/2 + time.Second)
		}
	})
}

// TestTheStoresClockGoesForward: what docs/guarantees.md says that doesn't hold then.
func TestTheStoresClockGoesForward(t *testing.T) {
	for _, tc := range []struct {
		policy   policy.UnknownOutcome
		step     time.Duration
		at, then string // once the holder has renewed its lease
	}{
		{policy.UnknownHold, lease + 1, "outcome_unknown", "in_progress"},
		{policy.UnknownRelease, lease + 1, "taken over", "in_progress"},
		{policy.UnknownHold, lease + ttl + 1, "claimed", "in_progress"},
	} {
		bubble(t, func(t *testing.T, store driver.Store) {
			r := brief(t)
			r.OnUnknownOutcome = tc.policy
			op := operation(t, r, "key", "")
			holder, other := dedup.NewLedger(store, "a"), dedup.NewLedger(store, "b")
			running := holder.Claim(t.Context(), r, op).Claim
			e, err := store.Get(t.Context(), op.ID)
			if err != nil {
				t.Fatal(err)
			}
			after := driver.Entry{Lease: max(e.Lease-tc.step, time.Millisecond), TTL: max(e.TTL-tc.step, time.Millisecond)}
			if _, swapped, err := store.Swap(t.Context(), op.ID, e.Version(), after); err != nil || !swapped {
				t.Fatal(swapped, err)
			}
			time.Sleep(time.Millisecond)
			second := other.Claim(t.Context(), r, op)
			time.Sleep(lease / 2)
			third := other.Claim(t.Context(), r, op)
			if said(second) != tc.at || said(third) != tc.then {
				t.Errorf("%s, by %v: told %s, then %s; want %s, then %s", tc.policy, tc.step, said(second), said(third), tc.at, tc.then)
			}
			running.Die()
			if second.Claim != nil {
				second.Claim.Die()
			}
		})
	}
}

// TestReplay: who gets a record, and who does not.
func TestReplay(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		op := operation(t, r, "key", "pay")
		c := ledger.Claim(t.Context(), r, op).Claim
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, NotStored: true}); err != nil {
			t.Fatal(err)
		}
		other, observing := op, *r
		other.ReplayScope[0]++
		observing.Mode = policy.ModeObserve
		for _, tc := range []struct {
			op   dedup.Operation
			want string
		}{{op, "response_not_stored"}, {operation(t, r, "key", "pay more"), "key_reuse"}, {other, "replay_scope"}, {operation(t, &observing, "key", "pay"), "claimed"}} {
			if d := ledger.Claim(t.Context(), r, tc.op); said(d) != tc.want {
				t.Errorf("told %s, want %s", said(d), tc.want)
			}
		}
	})
}

// TestAClaimIsNoResponse: whoever can write to the store can say that a claim was a response.
func TestAClaimIsNoResponse(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		r := brief(t)
		op := operation(t, r, "key", "")
		claim := dedup.Record{Fingerprint: op.Fingerprint, Lease: lease}
		if _, swapped, err := store.Swap(t.Context(), op.ID, driver.Version{}, driver.Entry{State: driver.Recorded, TTL: ttl, Data: claim.Encode()}); err != nil || !swapped {
			t.Fatal(swapped, err)
		}
		if d := dedup.NewLedger(store, "a").Claim(t.Context(), r, op); said(d) != "record_unreadable" {
			t.Errorf("told %s", said(d))
		}
	})
}

// TestProbe: readiness is a whole life of an entry.
func TestProbe(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		f := &faulty{Store: store}
		ledger := dedup.NewLedger(f, "a")
		if err := ledger.Probe(t.Context()); err != nil {
			t.Error(err)
		}
		f.fail.Store(1)
		if err := ledger.Probe(t.Context()); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("a probe of a store that fails: %v", err)
		}
		f.forgets = true
		if err := ledger.Probe(t.Context()); err == nil || err.Error() != "read back a probe: the store has lost or changed it" {
			t.Errorf("a probe of a store that forgets: %v", err)
		}
	})
}
