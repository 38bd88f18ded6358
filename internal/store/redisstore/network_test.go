package redisstore_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// openWithShim opens a store with a single connection through a fault-injecting TCP shim.
func openWithShim(t *testing.T, server *testenv.RedisServer) (*redisstore.Store, *testenv.Shim) {
	t.Helper()
	shim := testenv.StartShim(t, server.Addr())
	c := configFor(shim.Addr())
	c.PoolSize = 1
	s := open(t, c, prefix, longTimeout)
	must(t, tryClaim(t.Context(), s)) // connect and load the scripts
	_, err := s.Get(t.Context(), newID())
	must(t, err)
	return s, shim
}

func TestEachCallIsOneRoundTrip(t *testing.T) {
	s, shim := openWithShim(t, testenv.StartRedis(t))
	id, c := newID(), newClaim()
	before := shim.Trips()
	mustSwap(t, s, id, driver.Version{}, c)
	mustSwap(t, s, id, c.Version(), driver.Entry{Lease: time.Hour})
	mustSwap(t, s, id, c.Version(), newRecord("response"))
	wantReplay(t, s, id, "response")
	_, err := s.Get(t.Context(), id)
	must(t, err)
	if n := shim.Trips() - before; n != 5 {
		t.Fatalf("got %d round trips for 5 calls, want 5", n)
	}
}

func TestLostRepliesAreHarmless(t *testing.T) {
	s, shim := openWithShim(t, testenv.StartRedis(t))
	id, c := newID(), newClaim()
	recorded := driver.Version{Token: c.Token, State: driver.Recorded}
	for i, step := range []struct {
		expected driver.Version
		next     driver.Entry
	}{
		{driver.Version{}, c},
		{c.Version(), driver.Entry{Lease: time.Minute}},
		{c.Version(), newRecord("response")},
		{recorded, driver.Entry{}},
		{driver.Version{}, c},
	} {
		shim.LoseReplies("evalsha", 1)
		mustSwap(t, s, id, step.expected, step.next)
		if shim.Lost() != i+1 {
			t.Fatalf("got %d lost replies, want %d", shim.Lost(), i+1)
		}
	}
	shim.LoseReplies("evalsha", 1000)
	id = newID()
	_, _, err := s.Swap(t.Context(), id, driver.Version{}, c)
	wantInDoubt(t, err)
	shim.LoseReplies("", 0)
	if e, err := s.Get(t.Context(), id); err != nil || e.State != driver.Claimed {
		t.Fatalf("Get = %+v, %v; want the claim to have been applied", e, err)
	}
}

func TestLargeRecordsDoNotBlockClaims(t *testing.T) {
	server := testenv.StartRedis(t)
	shim := testenv.StartShim(t, server.Addr())
	c := configFor(shim.Addr())
	c.PoolSize = 4
	s := open(t, c, prefix, time.Minute)
	large, first := newID(), newClaim()
	mustSwap(t, s, large, driver.Version{}, first)
	mustSwap(t, s, large, first.Version(), newRecord(strings.Repeat("x", 100<<10)))

	resume := shim.HoldLarge()
	var replays sync.WaitGroup
	defer replays.Wait()
	defer resume()
	for range 8 {
		replays.Go(func() { _, _, _ = s.Swap(t.Context(), large, driver.Version{}, newClaim()) })
	}
	testenv.Eventually(t, "two replies are held", func() bool { return shim.Held() >= 2 })
	ctx, cancel := context.WithTimeout(t.Context(), longTimeout)
	defer cancel()
	for range 20 {
		if _, swapped, err := s.Swap(ctx, newID(), driver.Version{}, newClaim()); !swapped || err != nil {
			t.Fatalf("claim failed while large records were being read: %v", err)
		}
	}
}

// When a round trip takes more than half of the timeout, commands must not queue behind one
// another.
func TestSlowRoundTrips(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	_, err := open(t, configFor(server.Addr()), prefix, longTimeout).Get(t.Context(), newID()) // load the script
	must(t, err)
	shim := testenv.StartShim(t, server.Addr())
	s := open(t, configFor(shim.Addr()), prefix, 3*time.Second)
	shim.DelayScripts(1600 * time.Millisecond)
	_, err = s.Get(t.Context(), newID())
	must(t, err)
	var calls sync.WaitGroup
	for range 12 {
		calls.Go(func() {
			if _, err := s.Get(t.Context(), newID()); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}

// An attempt whose reply was lost may have been applied, even if the retry is rejected.
func TestRejectionAfterLostReply(t *testing.T) {
	readonly := testenv.StartRedis(t, "--replicaof", "127.0.0.1 1")
	s, shim := openWithShim(t, testenv.StartRedis(t))
	shim.Redirect(readonly.Addr())
	shim.LoseReplies("evalsha", 1)
	wantInDoubt(t, tryClaim(t.Context(), s))
	wantNotApplied(t, tryClaim(t.Context(), s)) // without a lost reply, the rejection is conclusive
}

func TestFlushedScriptsAreReloaded(t *testing.T) {
	server := testenv.StartRedis(t)
	s := open(t, configFor(server.Addr()), prefix, longTimeout)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	must(t, server.Client().ScriptFlush(t.Context()).Err())
	mustSwap(t, s, id, c.Version(), newRecord("response"))
	must(t, server.Client().ScriptFlush(t.Context()).Err())
	page, _, err := s.List(t.Context(), driver.AllEntries, "", 10)
	if err != nil || len(page) != 1 {
		t.Fatalf("%d entries are listed, error %v", len(page), err)
	}
}

// Every call times out if the server never replies.
func TestUnresponsiveServer(t *testing.T) {
	server := testenv.StartRedis(t)
	const timeout = 200 * time.Millisecond
	warm, noTimeout := open(t, configFor(server.Addr()), prefix, timeout), open(t, configFor(server.Addr()), prefix, time.Hour)
	testenv.Eventually(t, "a successful claim", func() bool { return tryClaim(t.Context(), warm) == nil })
	must(t, tryClaim(t.Context(), noTimeout))
	server.Pause()
	for _, s := range []*redisstore.Store{warm, open(t, configFor(server.Addr()), prefix, timeout)} {
		var wg sync.WaitGroup
		for range 100 { // more calls than the pool has connections
			wg.Go(func() {
				if err := tryClaim(t.Context(), s); err == nil {
					t.Error("Swap succeeded while the server was paused")
				}
			})
		}
		wg.Wait()
		if _, _, err := s.List(t.Context(), driver.AllEntries, "", 10); err == nil {
			t.Error("List succeeded while the server was paused")
		}
	}
	client, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	wantInDoubt(t, tryClaim(client, noTimeout))
	server.Resume()
	testenv.Eventually(t, "a claim after the pause", func() bool { return tryClaim(t.Context(), warm) == nil })
}

func TestServerDown(t *testing.T) {
	server := testenv.StartRedis(t)
	server.Kill()
	s := open(t, configFor(server.Addr()), prefix, longTimeout) // Open must succeed without a server
	for range 2 {
		wantNotApplied(t, tryClaim(t.Context(), s))
		server.Restart()
		testenv.Eventually(t, "a claim after the restart", func() bool { return tryClaim(t.Context(), s) == nil })
		server.Kill()
		testenv.Eventually(t, "ErrNotApplied", func() bool { return errors.Is(tryClaim(t.Context(), s), driver.ErrNotApplied) })
	}
}

func TestServerLoading(t *testing.T) {
	server := testenv.StartRedis(t, "--rdbcompression", "no", "--loading-process-events-interval-bytes", "1024")
	s := open(t, configFor(server.Addr()), prefix, longTimeout)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	mustSwap(t, s, id, c.Version(), newRecord("kept"))
	for i := range 100 {
		must(t, server.Client().Set(t.Context(), "ballast:"+strconv.Itoa(i), make([]byte, 4096), 0).Err())
	}
	must(t, server.Client().Save(t.Context()).Err())
	server.BeginRestart("--key-load-delay", "20000")
	wantNotApplied(t, tryClaim(t.Context(), s))
	must(t, server.Client().ConfigSet(t.Context(), "key-load-delay", "0").Err())
	testenv.Eventually(t, "a claim after loading", func() bool { return tryClaim(t.Context(), s) == nil })
	wantReplay(t, s, id, "kept")
}
