package storetest

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"idemproxy/internal/store/driver"
)

func cases() []testCase {
	return []testCase{
		{"a free ID is claimed once", claimsOnce},
		{"a claim is renewed, completed and replaced", life},
		{"an expired lease is an unknown outcome", leaseEnds},
		{"a holder can complete after its lease expires", completesLate},
		{"an unknown outcome is taken over once", takenOver},
		{"renewal replaces the lease", leaseIsSet},
		{"no entry expires before its lease", livesAsLongAsItsLease},
		{"an expired ID is free", expires},
		{"zero fields keep their stored values", zeroFieldsStay},
		{"deletion requires the current version", removes},
		{"binary data is preserved", bytesSurvive},
		{"one concurrent claim succeeds", oneOfMany},
		{"no concurrent update is lost", noChangeIsLost},
		{"entries are listed", lists},
		{"listing is paginated", listsPages},
		{"a canceled context changes nothing", clientGone},
		{"a closed store returns ErrClosed", closed},
		{"foreign entries are unreadable and preserved", foreign},
	}
}

func claimsOnce(s *subject) {
	id, c := newID(), claim()
	s.has(id, driver.Free, "", "")
	s.swap(id, free, c)
	s.swap(id, free, c) // retry after a lost reply
	found := s.refuse(id, free, claim())
	s.is(found, driver.Claimed, c.Token, "claim")
	s.about("lease", found.Lease, long)
	s.has(id, driver.Claimed, c.Token, "claim")
}

func life(s *subject) {
	id, c := newID(), claim()
	s.swap(id, free, c)
	s.swap(id, c.Version(), driver.Entry{Lease: long})
	s.refuse(id, driver.Version{Token: driver.NewToken(), State: driver.Claimed}, record("wrong token"))
	s.swap(id, c.Version(), record("response"))
	s.swap(id, c.Version(), record("response")) // retry after a lost reply
	found := s.refuse(id, free, claim())
	s.is(found, driver.Recorded, c.Token, "response")
	s.about("record TTL", found.TTL, long)
	s.refuse(id, c.Version(), driver.Entry{State: driver.Unknown})
	s.refuse(id, c.Version(), driver.Entry{Lease: long})
	next := driver.NewToken()
	s.swap(id, found.Version(), driver.Entry{State: driver.Recorded, Token: next, Data: []byte("changed")})
	s.has(id, driver.Recorded, next, "changed")
	s.refuse(id, found.Version(), record("too late"))
}

func leaseEnds(s *subject) {
	id, c := newID(), claim()
	c.Lease = short
	s.swap(id, free, c)
	found := s.await(id, driver.Unknown)
	s.is(found, driver.Unknown, c.Token, "claim")
	s.is(s.refuse(id, free, claim()), driver.Unknown, c.Token, "claim")
	s.swap(id, c.Version(), driver.Entry{Lease: long}) // the holder can still renew
	s.is(s.refuse(id, found.Version(), claim()), driver.Claimed, c.Token, "claim")
}

func completesLate(s *subject) {
	id, c := newID(), claim()
	c.Lease = short
	s.swap(id, free, c)
	s.await(id, driver.Unknown)
	s.swap(id, c.Version(), record("late"))
	s.has(id, driver.Recorded, c.Token, "late")
}

func takenOver(s *subject) {
	for _, marked := range []bool{true, false} {
		id, c, next := newID(), claim(), claim()
		if marked {
			s.swap(id, free, c)
			s.swap(id, c.Version(), driver.Entry{State: driver.Unknown, Data: []byte("cause")})
			s.is(s.refuse(id, c.Version(), record("too late")), driver.Unknown, c.Token, "cause")
		} else {
			c.Lease = short
			s.swap(id, free, c)
			s.await(id, driver.Unknown)
		}
		unknown := driver.Version{Token: c.Token, State: driver.Unknown}
		s.swap(id, unknown, next)
		s.swap(id, unknown, next) // retry after a lost reply
		s.refuse(id, unknown, claim())
		s.refuse(id, c.Version(), record("stale holder"))
		s.refuse(id, c.Version(), driver.Entry{Lease: long})
		s.refuse(id, c.Version(), driver.Entry{})
		s.has(id, driver.Claimed, next.Token, "claim")
	}
}

func leaseIsSet(s *subject) {
	id, c := newID(), claim()
	s.swap(id, free, c)
	s.swap(id, c.Version(), driver.Entry{Lease: long / 2})
	e := s.has(id, driver.Claimed, c.Token, "claim")
	s.about("lease", e.Lease, long/2)
	s.about("claim TTL", e.TTL, long)
}

func livesAsLongAsItsLease(s *subject) {
	id, c := newID(), claim()
	c.TTL = short
	s.swap(id, free, c)
	s.about("claim TTL", s.has(id, driver.Claimed, c.Token, "claim").TTL, long)
	s.swap(id, c.Version(), driver.Entry{Lease: 2 * long})
	s.about("claim TTL", s.has(id, driver.Claimed, c.Token, "claim").TTL, 2*long)
}

func expires(s *subject) {
	for _, state := range []driver.State{driver.Claimed, driver.Unknown, driver.Recorded} {
		id, c := newID(), claim()
		s.swap(id, free, c)
		s.swap(id, c.Version(), driver.Entry{State: state, Lease: short, TTL: short})
		s.await(id, driver.Free)
		s.has(id, driver.Free, "", "")
		s.is(s.refuse(id, c.Version(), record("too late")), driver.Free, "", "")
		next := claim()
		s.swap(id, free, next)
		s.has(id, driver.Claimed, next.Token, "claim")
	}
}

func zeroFieldsStay(s *subject) {
	id, c := newID(), claim()
	s.swap(id, free, c)
	s.swap(id, c.Version(), driver.Entry{State: driver.Unknown})
	e := s.has(id, driver.Unknown, c.Token, "claim")
	s.about("unknown outcome TTL", e.TTL, long)
	s.swap(id, e.Version(), driver.Entry{State: driver.Recorded, Data: []byte("response")})
	s.about("record TTL", s.has(id, driver.Recorded, c.Token, "response").TTL, long)
}

func removes(s *subject) {
	id, c := newID(), claim()
	s.swap(id, free, driver.Entry{})
	s.swap(id, free, c)
	s.refuse(id, free, driver.Entry{})
	s.refuse(id, driver.Version{Token: c.Token, State: driver.Recorded}, driver.Entry{})
	s.swap(id, c.Version(), driver.Entry{})
	s.swap(id, c.Version(), driver.Entry{}) // retry after a lost reply
	s.has(id, driver.Free, "", "")
	s.swap(id, free, c)
}

func bytesSurvive(s *subject) {
	var every strings.Builder
	for b := range 256 {
		every.WriteByte(byte(b))
	}
	for _, data := range []string{every.String(), "\x00", "\r\n$-1\r\n", strings.Repeat("0123456789abcdef", 1<<16)} {
		id, c := newID(), claim()
		c.Data = []byte(data)
		s.swap(id, free, c)
		s.has(id, driver.Claimed, c.Token, data)
		s.swap(id, c.Version(), record(data))
		s.is(s.refuse(id, free, claim()), driver.Recorded, c.Token, data)
	}
}

// concurrently calls run in n goroutines, alternating between Store and Peer, and waits for them.
func (s *subject) together(n int, run func(i int, store driver.Store)) {
	var all sync.WaitGroup
	for i := range n {
		store := s.Store
		if i%2 == 1 {
			store = s.Peer
		}
		all.Go(func() { run(i, store) })
	}
	all.Wait()
}

func oneOfMany(s *subject) {
	for range 10 {
		id := newID()
		var won atomic.Int64
		s.together(20, func(_ int, store driver.Store) {
			found, swapped, err := store.Swap(s.Context(), id, free, claim())
			if swapped {
				won.Add(1)
			} else if err != nil || found.State != driver.Claimed {
				s.Errorf("got %+v, %v; want a conflict with the winning claim", found, err)
			}
		})
		if won.Load() != 1 {
			s.Errorf("got %d successful claims, want 1", won.Load())
		}
	}
}

// testConcurrentUpdates increments a shared counter from several goroutines.
func noChangeIsLost(s *subject) {
	const writers, each = 8, 10
	id := driver.ID(".counter")
	s.together(writers, func(_ int, store driver.Store) {
		for done := 0; done < each; {
			e, err := store.Get(s.Context(), id)
			n, _ := strconv.Atoi(string(e.Data))
			next := record(strconv.Itoa(n + 1))
			next.Token = driver.NewToken()
			if err == nil {
				var swapped bool
				if _, swapped, err = store.Swap(s.Context(), id, e.Version(), next); swapped {
					done++
				}
			}
			if err != nil {
				s.Errorf("increment: %v", err)
				return
			}
		}
	})
	if e, err := s.Store.Get(s.Context(), id); err != nil || string(e.Data) != fmt.Sprint(writers*each) {
		s.Errorf("got counter %s, %v; want %d", e.Data, err, writers*each)
	}
}

func clientGone(s *subject) {
	cancelled, cancel := context.WithCancel(s.Context())
	cancel()
	id := newID()
	for name, err := range everyCall(cancelled, s.Store, id) {
		if !errors.Is(err, context.Canceled) || !errors.Is(err, driver.ErrNotApplied) {
			s.Errorf("%s: got %v, want context.Canceled and ErrNotApplied", name, err)
		}
	}
	s.has(id, driver.Free, "", "")
}

func closed(s *subject) {
	for range 2 {
		if err := s.Store.Close(); err != nil {
			s.Fatalf("Close: %v", err)
		}
	}
	for name, err := range everyCall(s.Context(), s.Store, newID()) {
		if !errors.Is(err, driver.ErrClosed) {
			s.Errorf("%s after Close: got %v, want ErrClosed", name, err)
		}
	}
}

func everyCall(ctx context.Context, store driver.Store, id driver.ID) map[string]error {
	_, _, swap := store.Swap(ctx, id, free, claim())
	_, get := store.Get(ctx, id)
	_, _, list := store.List(ctx, driver.Free, "", 10)
	return map[string]error{"Swap": swap, "Get": get, "List": list}
}

func foreign(s *subject) {
	if s.Plant == nil {
		s.Skip("the harness cannot write raw entries")
	}
	for _, raw := range []string{"x", `{"status":200}`, "\x00\xff", "id1", strings.Repeat("a value written by another program, ", 5)} {
		id := newID()
		s.Plant(s.T, id, []byte(raw))
		for range 2 { // the first round must not repair or delete the entry
			for name, err := range everyCall(s.Context(), s.Store, id) {
				if name != "List" && !errors.Is(err, driver.ErrUnreadable) {
					s.Errorf("%s of %.20q: got %v, want ErrUnreadable", name, raw, err)
				}
			}
			if _, _, err := s.Store.Swap(s.Context(), id, free, driver.Entry{}); !errors.Is(err, driver.ErrUnreadable) {
				s.Errorf("delete %.20q: got %v, want ErrUnreadable", raw, err)
			}
		}
		if entries := s.list(driver.Free, 10); len(entries) != 0 {
			s.Errorf("List with %.20q: got %v, want no entries", raw, entries)
		}
	}
}
