package redisstore_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

func portOf(s *testenv.RedisServer) string { return strconv.Itoa(s.Port()) }

// startPair starts a master and a replica and waits until they are in sync.
func startPair(t *testing.T) (master, replica *testenv.RedisServer) {
	t.Helper()
	master = testenv.StartRedis(t)
	replica = testenv.StartRedis(t, "--replicaof", "127.0.0.1 "+portOf(master))
	waitForSync(t, master)
	return master, replica
}

// waitForSync waits until a replica has acknowledged all of master's writes.
func waitForSync(t *testing.T, master *testenv.RedisServer) {
	t.Helper()
	conn := master.Client().Conn() // WAIT covers only writes made on the same connection
	defer conn.Close()
	testenv.Eventually(t, "the replica to catch up", func() bool {
		must(t, conn.Set(t.Context(), "the last write", "x", 0).Err())
		n, err := conn.Do(t.Context(), "wait", 1, 1000).Int()
		return err == nil && n == 1
	})
}

func exists(t *testing.T, server *testenv.RedisServer, id driver.ID) bool {
	t.Helper()
	n, err := server.Client().Exists(t.Context(), prefix+string(id)).Result()
	must(t, err)
	return n == 1
}

func TestClaimWaitsForReplicas(t *testing.T) {
	t.Parallel()
	master, replica := startPair(t)
	waits := configFor(master.Addr())
	waits.WaitReplicas = new(1)
	s := open(t, waits, prefix, 5*time.Second)
	plain := open(t, configFor(master.Addr()), prefix, longTimeout)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	if !exists(t, replica, id) {
		t.Fatal("the claim succeeded, but the replica does not have it")
	}
	replica.Kill()
	_, _, err := s.Swap(t.Context(), id, c.Version(), newRecord("response"))
	wantInDoubt(t, err) // the record is not rolled back, and the claim's holder must retry
	wantReplay(t, s, id, "response")

	_, _, err = s.Swap(t.Context(), newID(), driver.Version{}, c)
	wantNotApplied(t, err)
	id = newID() // simulate a claim written by an earlier attempt
	mustSwap(t, plain, id, driver.Version{}, c)
	_, _, err = s.Swap(t.Context(), id, driver.Version{}, c)
	wantInDoubt(t, err) // a replica may have the claim but not the rollback
	if exists(t, master, id) {
		t.Fatal("the claim was not rolled back")
	}
	mustSwap(t, plain, id, driver.Version{}, c)
	mustSwap(t, plain, id, c.Version(), driver.Entry{State: driver.Unknown})
	_, _, err = s.Swap(t.Context(), id, driver.Version{Token: c.Token, State: driver.Unknown}, newClaim())
	wantNotApplied(t, err)
	if e, err := s.Get(t.Context(), id); err != nil || e.State != driver.Unknown {
		t.Fatalf("Get = %+v, %v; want the unknown outcome to be restored", e, err)
	}
}

func TestChangesThatWaitForReplicas(t *testing.T) {
	t.Parallel()
	c := newClaim()
	unknown := driver.Entry{State: driver.Unknown, Token: c.Token, TTL: time.Hour, Data: c.Data}
	resolved := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: time.Hour, Data: []byte("response")}
	for _, tt := range []struct {
		name     string
		idPrefix driver.ID
		stored   driver.Entry
		expected driver.Version
		next     driver.Entry
		waits    bool
	}{
		{name: "complete", stored: c, expected: c.Version(), next: newRecord("response"), waits: true},
		{name: "complete a lost claim", next: resolved, waits: true},
		{name: "release", stored: c, expected: c.Version(), waits: true},
		{name: "release again", expected: c.Version(), waits: true},
		{name: "release after a retry claimed the key", stored: newClaim(), expected: c.Version(), waits: true},
		{name: "resolve", stored: unknown, expected: unknown.Version(), next: resolved, waits: true},
		{name: "release an unknown outcome", stored: unknown, expected: unknown.Version(), waits: true},
		{name: "renew", stored: c, expected: c.Version(), next: driver.Entry{Lease: time.Hour}},
		{name: "mark unknown", stored: c, expected: c.Version(), next: driver.Entry{State: driver.Unknown}},
		{name: "replay", stored: resolved, next: newClaim()},
		{name: "store a response part", idPrefix: ".", next: resolved},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			master, id := testenv.StartRedis(t), tt.idPrefix+newID()
			config := configFor(master.Addr())
			if tt.stored.State != driver.Free {
				mustSwap(t, open(t, config, prefix, longTimeout), id, driver.Version{}, tt.stored)
			}
			config.WaitReplicas = new(1)
			s := open(t, config, prefix, 4*time.Second)
			_, _, err := s.Swap(t.Context(), id, tt.expected, tt.next)
			if !tt.waits {
				must(t, err)
				return
			}
			wantInDoubt(t, err)
			testenv.StartRedis(t, "--replicaof", "127.0.0.1 "+portOf(master))
			waitForSync(t, master)
			_, _, err = s.Swap(t.Context(), id, tt.expected, tt.next)
			must(t, err)
		})
	}
}

// Confirming a release needs a write to a key that doesn't exist, which a full server must accept.
func TestReleaseIsConfirmedAtMaxmemory(t *testing.T) {
	t.Parallel()
	master, replica := startPair(t)
	config := configFor(master.Addr())
	config.WaitReplicas = new(1)
	s := open(t, config, prefix, longTimeout)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	master.Do("config", "set", "maxmemory", "1")
	mustSwap(t, s, id, c.Version(), driver.Entry{})
	if exists(t, master, id) || exists(t, replica, id) {
		t.Fatal("the key exists after its release")
	}
}

// If the rollback fails, the claim may still exist, so the error must not wrap ErrNotApplied.
func TestFailedClaimRollback(t *testing.T) {
	t.Parallel()
	master, replica := startPair(t)
	c := withUser(t, master, "-del")
	c.WaitReplicas = new(1)
	s := open(t, c, prefix, 5*time.Second)
	mustSwap(t, s, newID(), driver.Version{}, newClaim())
	replica.Kill()
	id := newID()
	_, _, err := s.Swap(t.Context(), id, driver.Version{}, newClaim())
	wantInDoubt(t, err)
	if !exists(t, master, id) {
		t.Fatal("the claim does not exist, want the rollback to have failed")
	}
}

func TestSentinelFailover(t *testing.T) {
	t.Parallel()
	master, replica := startPair(t)
	sentinel := testenv.StartSentinel(t, "mymaster", master)
	testenv.Eventually(t, "Sentinel to discover the replica", func() bool {
		replicas, _ := sentinel.Client().Do(t.Context(), "sentinel", "replicas", "mymaster").Slice()
		return len(replicas) == 1
	})
	s := open(t, redisstore.Config{Addresses: []string{sentinel.Addr()}, MasterName: "mymaster", WaitReplicas: new(1)}, prefix, 5*time.Second)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	master.Kill()
	testenv.Eventually(t, "a renewal on the new master", func() bool {
		_, swapped, err := s.Swap(t.Context(), id, c.Version(), driver.Entry{Lease: time.Hour})
		if err == nil && !swapped {
			t.Fatal("the claim was lost in the failover")
		}
		return swapped
	})
	sentinel.Kill()
	replica.Kill()
	testenv.Eventually(t, "an error about unreachable Sentinels", func() bool {
		err := tryClaim(t.Context(), s)
		if err == nil || !strings.Contains(err.Error(), "sentinel") {
			return false
		}
		wantNotApplied(t, err)
		return true
	})
}

// A demoted master rejects writes on existing connections. The store must drop those connections
// and reconnect, because the same address now points to the new master.
func TestFailoverBehindOneAddress(t *testing.T) {
	t.Parallel()
	old, replica := startPair(t)
	shim := testenv.StartShim(t, old.Addr())
	c := configFor(shim.Addr())
	c.PoolSize = 8
	s := open(t, c, prefix, longTimeout)
	id, claimed := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, claimed)
	mustSwap(t, s, id, claimed.Version(), newRecord("kept"))
	var wg sync.WaitGroup
	for range 8 { // open several connections to the old master
		wg.Go(func() { _ = tryClaim(t.Context(), s) })
	}
	wg.Wait()
	waitForSync(t, old)
	must(t, replica.Client().SlaveOf(t.Context(), "NO", "ONE").Err())
	must(t, old.Client().SlaveOf(t.Context(), "127.0.0.1", portOf(replica)).Err())
	shim.Redirect(replica.Addr())
	for failures := 0; ; failures++ {
		err := tryClaim(t.Context(), s)
		if err == nil {
			break
		}
		wantNotApplied(t, err)
		if failures == 8 {
			t.Fatal("still connected to the old master")
		}
	}
	wantReplay(t, s, id, "kept")
}
