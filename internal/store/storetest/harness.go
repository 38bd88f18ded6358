package storetest

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/driver"
)

// A Harness is one store, empty, made for one test.
type Harness struct {
	// Store is under test. Whoever made it closes it when the test ends; a test may close it too.
	Store driver.Store
	// Peer is the same store as another process has it open. Nil means Store.
	Peer driver.Store
	// Plant writes raw bytes where the store keeps the ID's entry. Nil skips the tests of foreign
	// and damaged entries: nobody else can write to such a store.
	Plant func(t *testing.T, id driver.ID, raw []byte)
}

// Run runs the suite, its cases side by side. It calls open once for each case.
func Run(t *testing.T, open func(t *testing.T) Harness) {
	t.Helper()
	for _, c := range cases() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.run(newSubject(t, open(t)))
		})
	}
}

// RunInBubble runs each case of the suite in a testing/synctest bubble, in which time costs
// nothing: for stores in the memory of the process.
func RunInBubble(t *testing.T, open func(t *testing.T) Harness) {
	t.Helper()
	for _, c := range cases() {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { c.run(newSubject(t, open(t))) })
		})
	}
}

// A testCase is one thing that a correct store does.
type testCase struct {
	name string
	run  func(s *subject)
}

// Durations of the suite. Nothing may be over within a test that lasts long. What is short
// is only ever waited for: on a busy machine it may be over at once.
const (
	long  = time.Hour
	short = 20 * time.Millisecond
)

// A subject is a store under test.
type subject struct {
	*testing.T
	Harness
}

func newSubject(t *testing.T, h Harness) *subject {
	if h.Peer == nil {
		h.Peer = h.Store
	}
	return &subject{t, h}
}

// newID returns the ID of an operation that nobody has had before.
func newID() driver.ID {
	return driver.ID(driver.NewToken()) + driver.ID(driver.NewToken()[:driver.TokenLength-1])
}

// free is what somebody saw who saw nothing.
var free driver.Version

// claim is a new claim that lives long.
func claim() driver.Entry {
	return driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: long, TTL: long, Data: []byte("claim")}
}

// record is a record that lives long.
func record(data string) driver.Entry {
	return driver.Entry{State: driver.Recorded, TTL: long, Data: []byte(data)}
}

// swap swaps, and fails the test unless that succeeds.
func (s *subject) swap(id driver.ID, seen driver.Version, next driver.Entry) {
	s.Helper()
	if found, swapped, err := s.Store.Swap(s.Context(), id, seen, next); err != nil || !swapped {
		s.Fatalf("Swap of %v: %v, %v, found %+v; want it done", seen, swapped, err, found)
	}
}

// refuse swaps, and fails the test unless something else is there, which it returns.
func (s *subject) refuse(id driver.ID, seen driver.Version, next driver.Entry) driver.Entry {
	s.Helper()
	found, swapped, err := s.Peer.Swap(s.Context(), id, seen, next)
	if err != nil || swapped {
		s.Fatalf("Swap of %v: %v, %v; want it refused", seen, swapped, err)
	}
	return found
}

// has expects an entry, as both processes get it.
func (s *subject) has(id driver.ID, state driver.State, token driver.Token, data string) driver.Entry {
	s.Helper()
	var e driver.Entry
	for _, store := range []driver.Store{s.Store, s.Peer} {
		var err error
		if e, err = store.Get(s.Context(), id); err != nil {
			s.Fatalf("Get: %v", err)
		}
		s.is(e, state, token, data)
	}
	return e
}

// is expects what an entry says.
func (s *subject) is(e driver.Entry, state driver.State, token driver.Token, data string) {
	s.Helper()
	if e.State != state || e.Token != token || !bytes.Equal(e.Data, []byte(data)) {
		s.Fatalf("there is state %d, token %q, %d bytes %.60q; want %d, %q, %d bytes %.60q", e.State, e.Token, len(e.Data), e.Data, state, token, len(data), data)
	}
	if (e.Lease > 0) != (state == driver.Claimed) || (e.TTL > 0) != (state != driver.Free) || e.Lease > e.TTL {
		s.Fatalf("state %d has a lease of %v and a TTL of %v", state, e.Lease, e.TTL)
	}
}

// await gets an entry until it is in a state.
func (s *subject) await(id driver.ID, state driver.State) driver.Entry {
	s.Helper()
	for {
		e, err := s.Peer.Get(s.Context(), id)
		if err != nil {
			s.Fatalf("Get: %v", err)
		}
		if e.State == state {
			return e
		}
		time.Sleep(short)
	}
}

// about expects what is left of a duration that began during this test.
func (s *subject) about(what string, got, want time.Duration) {
	s.Helper()
	if got > want || got < want-want/10 {
		s.Fatalf("%s has %v left, want about %v", what, got, want)
	}
}
