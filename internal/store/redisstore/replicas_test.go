package redisstore_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/testenv"
)

func portOf(s *testenv.RedisServer) string { return strconv.Itoa(s.Port()) }

// startPair starts a master and its replica, which is in step.
func startPair(t *testing.T) (master, replica *testenv.RedisServer) {
	t.Helper()
	master = testenv.StartRedis(t)
	replica = testenv.StartRedis(t, "--replicaof", "127.0.0.1 "+portOf(master))
	inStep(t, master)
	return master, replica
}

// inStep waits until a replica has everything.
func inStep(t *testing.T, master *testenv.RedisServer) {
	t.Helper()
	conn := master.Client().Conn() // WAIT is for what its own connection wrote
	defer conn.Close()
	await(t, "a replica in step", func() bool {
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
	waits := at(master.Addr())
	waits.WaitReplicas = 1
	s := open(t, waits, prefix, 5*time.Second)
	plain := open(t, at(master.Addr()), prefix, patient)
	id, c := newID(), claim()
	swap(t, s, id, driver.Version{}, c)
	if !exists(t, replica, id) {
		t.Fatal("the claim counts, but the replica does not have it")
	}
	replica.Kill()
	_, _, err := s.Swap(t.Context(), id, c.Version(), record("response"))
	wantOpen(t, err) // the record stays, and its holder must try again
	replays(t, s, id, "response")

	_, _, err = s.Swap(t.Context(), newID(), driver.Version{}, c)
	wantNotApplied(t, err)
	id = newID() // of an earlier attempt
	swap(t, plain, id, driver.Version{}, c)
	_, _, err = s.Swap(t.Context(), id, driver.Version{}, c)
	wantNotApplied(t, err)
	if exists(t, master, id) {
		t.Fatal("the claim was not taken back")
	}
	swap(t, plain, id, driver.Version{}, c)
	swap(t, plain, id, c.Version(), driver.Entry{State: driver.Unknown})
	_, _, err = s.Swap(t.Context(), id, driver.Version{Token: c.Token, State: driver.Unknown}, claim())
	wantNotApplied(t, err)
	if e, err := s.Get(t.Context(), id); err != nil || e.State != driver.Unknown {
		t.Fatalf("the unknown outcome has become %+v, error %v", e, err)
	}
}

// TestClaimThatCanNotBeTakenBack may be there: the error must not deny it.
func TestClaimThatCanNotBeTakenBack(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	c := withUser(t, master, "-del", "+wait")
	c.WaitReplicas = 1
	s := open(t, c, prefix, 4*time.Second)
	id := newID()
	_, _, err := s.Swap(t.Context(), id, driver.Version{}, claim())
	wantOpen(t, err)
	if !exists(t, master, id) {
		t.Fatal("the claim is not there: this test shows nothing")
	}
}

func TestSentinelFailover(t *testing.T) {
	t.Parallel()
	master, replica := startPair(t)
	sentinel := testenv.StartSentinel(t, "mymaster", master)
	await(t, "Sentinel knows the replica", func() bool {
		replicas, _ := sentinel.Client().Do(t.Context(), "sentinel", "replicas", "mymaster").Slice()
		return len(replicas) == 1
	})
	s := open(t, redisstore.Config{Addresses: []string{sentinel.Addr()}, MasterName: "mymaster", WaitReplicas: 1}, prefix, 5*time.Second)
	id, c := newID(), claim()
	swap(t, s, id, driver.Version{}, c)
	master.Kill()
	await(t, "a renewal on the new master", func() bool {
		_, swapped, err := s.Swap(t.Context(), id, c.Version(), driver.Entry{Lease: time.Hour})
		if err == nil && !swapped {
			t.Fatal("the claim is lost")
		}
		return swapped
	})
	sentinel.Kill()
	replica.Kill()
	await(t, "a refusal for want of Sentinels", func() bool {
		err := try(t.Context(), s)
		if err == nil || !strings.Contains(err.Error(), "sentinel") {
			return false
		}
		wantNotApplied(t, err)
		return true
	})
}

// TestFailoverBehindOneAddress: a master that was demoted refuses writes on connections that
// live on. They are dropped, so that the name leads to the new master.
func TestFailoverBehindOneAddress(t *testing.T) {
	t.Parallel()
	old, replica := startPair(t)
	shim := testenv.StartShim(t, old.Addr())
	c := at(shim.Addr())
	c.PoolSize = 8
	s := open(t, c, prefix, patient)
	id, claimed := newID(), claim()
	swap(t, s, id, driver.Version{}, claimed)
	swap(t, s, id, claimed.Version(), record("kept"))
	var crowd sync.WaitGroup
	for range 8 { // several connections to the old master
		crowd.Go(func() { _ = try(t.Context(), s) })
	}
	crowd.Wait()
	inStep(t, old)
	must(t, replica.Client().SlaveOf(t.Context(), "NO", "ONE").Err())
	must(t, old.Client().SlaveOf(t.Context(), "127.0.0.1", portOf(replica)).Err())
	shim.Redirect(replica.Addr())
	for failures := 0; ; failures++ {
		err := try(t.Context(), s)
		if err == nil {
			break
		}
		wantNotApplied(t, err)
		if failures == 8 {
			t.Fatal("still on the old master")
		}
	}
	replays(t, s, id, "kept")
}
