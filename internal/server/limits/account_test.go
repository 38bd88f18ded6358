package limits

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/metrics"
)

// A testClient frees its memory when it is disconnected.
type testClient struct {
	Account
	body         Reservation
	disconnected bool
}

func (c *testClient) Disconnect() {
	c.disconnected = true
	c.body.Free()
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

// TestNormalClientsAreNotDisconnected fills the memory with running requests and one waiting
// client, and then asks for that client's memory with the highest priority.
func TestNormalClientsAreNotDisconnected(t *testing.T) {
	const size = 32_000 // so that a unit is 1,000 bytes
	for name, c := range map[string]struct {
		bytes        int64
		prepare      func(*testClient)
		wait         time.Duration
		disconnected bool
	}{
		"slow guarded upload":      {1000, func(c *testClient) { c.Reading.Begin() }, time.Minute, false},
		"slow TLS handshake":       {1000, func(c *testClient) { c.Idle.Begin() }, time.Minute, false},
		"flood of guarded uploads": {2000, func(c *testClient) { c.Reading.Begin() }, urgentPatience, true},
		"idle keep-alive connection": {1000, func(c *testClient) {
			c.KeepAlive.Store(true)
			c.Idle.Begin()
		}, minIdle, true},
		"slow download": {8000, func(c *testClient) {
			c.GrowUnguarded(0)
			c.Writing.Begin()
		}, longPatience - time.Second, false},
		"download that never reads": {1000, func(c *testClient) {
			c.GrowUnguarded(0)
			c.Writing.Begin()
		}, longPatience, true},
		"media player with a full buffer": {8000, func(c *testClient) {
			c.GrowUnguarded(0)
			c.Writing.Begin()
			c.Writing.End(4 << 20)
			c.Writing.Begin()
		}, 4 * time.Minute, false},
		"silent bidirectional stream": {8000, func(c *testClient) {
			c.GrowUnguarded(0)
			c.Reading.Exempt()
			c.Reading.Begin()
		}, time.Hour, false},
		"flood of unguarded requests that hold buffered bodies": {2000, func(c *testClient) {
			c.GrowUnguarded(0)
			c.body.Grow(1)
			c.Writing.Begin()
		}, urgentPatience, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLimits(0, 1<<20)
				l.maxClientBytes = size
				waiting := newClient(l, c.bytes)
				c.prepare(waiting)
				running := newClient(l, 0)
				running.Grow(size-c.bytes, ShareGuarded)
				time.Sleep(c.wait)
				granted := running.Grow(1, ShareGuarded)
				if synctest.Wait(); granted != c.disconnected || waiting.disconnected != c.disconnected {
					t.Errorf("granted is %v and disconnected is %v, want %v", granted, waiting.disconnected, c.disconnected)
				}
			})
		})
	}
}

func TestClientsAndBodiesShareMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const mib = 1 << 20
		l := newLimits(0, 32*mib)
		l.maxClientBytes, l.sharedBytes = 32*mib, 16*mib
		sockets, upload, small := newClient(l, 0), newClient(l, 0), l.Reserve()
		if !sockets.GrowUnguarded(20*mib) || upload.body.Grow(29*mib) || !upload.body.Grow(28*mib) {
			t.Fatal("want clients that have borrowed 4 MiB to leave 28 MiB for bodies")
		}
		if sockets.Grow(mib, ShareUnguarded) || !sockets.Grow(mib, ShareGuarded) || !small.Grow(firstStep) {
			t.Error("want only unguarded requests and large bodies to be limited by the shared memory")
		}
		upload.Reading.Begin()
		if time.Sleep(longPatience / 2); sockets.Grow(mib, ShareUnguarded) {
			t.Error("an unguarded request got the memory of a slow upload")
		}
		if time.Sleep(longPatience / 2); !sockets.Grow(mib, ShareUnguarded) {
			t.Error("an unguarded request did not get the memory of a stalled body")
		}
		if synctest.Wait(); !upload.disconnected {
			t.Error("the stalled upload was not disconnected")
		}
	})
}

func TestWarningsNameTheMemoryThatIsEnough(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	l := New(Config{}, 0, metrics.New("test", metrics.Labels{}), zap.New(core))
	l.maxClientBytes, l.sharedBytes = 40<<20, 0
	c := newClient(l, 0)
	for c.GrowUnguarded(1 << 20) {
		if warned, want := logs.Len() > 0, l.clientBytes > 25<<20; warned != want {
			t.Fatalf("at %d of 30 MiB: warned is %v, want %v", l.clientBytes>>20, warned, want)
		}
	}
	c.GrowUnguarded(1 << 20)
	all := logs.All()
	if len(all) != 2 || all[0].Message != "client memory is nearly exhausted" || all[1].Message != "client memory exhausted" {
		t.Fatalf("got %v, want one warning before the first rejection, and one for the rejections", all)
	}
	if hint := all[1].ContextMap()["hint"].(string); !strings.Contains(hint, "a container of 256 MiB") {
		t.Errorf("got the hint %q, want it to suggest 256 MiB", hint)
	}
}
