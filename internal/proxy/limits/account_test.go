package limits

import (
	"testing"
	"testing/synctest"
	"time"
)

// A testClient frees its memory when it is disconnected.
type testClient struct {
	Account
	body         Reservation
	disconnected bool
}

func (c *testClient) Disconnect() {
	c.disconnected = true
	c.body.Release()
	c.Close()
}

func newClient(l *Limits, bytes int64) *testClient {
	c := new(testClient)
	l.Open(&c.Account, c)
	c.Add(bytes)
	c.body = c.Reserve()
	return c
}

func TestSharesKeepMemoryForGuardedRequests(t *testing.T) {
	l := newLimits(0, 1<<20)
	l.maxClientBytes = 1600
	c := newClient(l, 0)
	if !c.Grow(1200, ShareUnguarded) || c.Grow(1, ShareUnguarded) || !c.Grow(400, ShareGuarded) || c.Grow(1, ShareGuarded) {
		t.Error("want three quarters for unguarded requests, and the rest for guarded ones")
	}
	c.Close()
	if c.Add(-400); l.clientBytes != 0 || len(l.accounts) != 0 {
		t.Errorf("got %d bytes in %d accounts after Close, want none", l.clientBytes, len(l.accounts))
	}
}

func TestReclaimOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimits(0, 1<<20)
		l.maxClientBytes = 1600
		running, moving, idle, small, large := newClient(l, 600), newClient(l, 500), newClient(l, 100), newClient(l, 100), newClient(l, 300)
		idle.Idle.Begin()
		small.Reading.Begin()
		large.Writing.Begin()
		if running.Grow(1, ShareGuarded) {
			t.Error("a client that had not stalled yet was disconnected")
		}
		for range 20 {
			moving.Reading.Begin()
			time.Sleep(100 * time.Millisecond)
			moving.Reading.End(stallProgress)
			large.Writing.End(1) // trickling is not progress
			large.Writing.Begin()
		}
		moving.Reading.Begin()
		if running.Grow(501, ShareGuarded) {
			t.Error("got more memory than the stalled clients hold")
		}
		for i, next := range []*testClient{idle, large, small} {
			if synctest.Wait(); next.disconnected {
				t.Fatalf("client %d was disconnected too early", i)
			}
			granted := running.Grow(next.bytes, ShareGuarded)
			if synctest.Wait(); !granted || !next.disconnected {
				t.Fatalf("client %d: granted is %v and disconnected is %v, want both", i, granted, next.disconnected)
			}
		}
	})
}

func TestBuffersAreReclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimits(0, 1<<20)
		stalled := newClient(l, 0)
		stalled.body.Grow(1 << 20)
		stalled.Writing.Begin()
		large, small := l.Reserve(), l.Reserve()
		state := startGrow(t.Context(), &large, 1<<19)
		if state() != "waiting" || !small.Grow(firstStep) {
			t.Error("want a large reservation to wait, and a small one to overtake it")
		}
		if time.Sleep(2 * patience); state() != "granted" || !stalled.disconnected {
			t.Errorf("got %s, want the memory of the stalled client to be granted", state())
		}
	})
}
