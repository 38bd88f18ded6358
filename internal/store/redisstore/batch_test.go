package redisstore_test

import (
	"bytes"
	"context"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// A gatedNode is a Cluster master behind a relay that can hold back the store's scripts.
type gatedNode struct {
	*testenv.RedisServer
	shim *testenv.Shim
	tag  string // a hash tag for one of the node's slots
	gate sync.RWMutex
	held atomic.Int64 // number of reads with a script that have reached the gate
}

// startGatedCluster starts two masters and opens a store for them. The store's key prefix is
// followed by the hash tag in each ID, so gatedNode.newID selects the node.
func startGatedCluster(t *testing.T, poolSize int) (s *redisstore.Store, a, b *gatedNode) {
	t.Helper()
	a, b = &gatedNode{tag: "{b}"}, &gatedNode{tag: "{a}"} // slots 3300 and 15495
	c := redisstore.Config{PoolSize: poolSize}
	for i, n := range []*gatedNode{a, b} {
		n.shim = testenv.NewShim("127.0.0.1:1")
		n.shim.OnRequest = func(data []byte) bool {
			if bytes.Contains(data, []byte("eval")) {
				n.held.Add(1)
				n.gate.RLock()
				defer n.gate.RUnlock()
			}
			return true
		}
		must(t, n.shim.Listen())
		t.Cleanup(n.shim.Close)
		_, port, err := net.SplitHostPort(n.shim.Addr())
		must(t, err)
		var bus string
		n.RedisServer, bus = startNode(t, "--cluster-announce-port", port, "--cluster-require-full-coverage", "no", "--cluster-node-timeout", "600000")
		n.shim.Redirect(n.Addr())
		must(t, n.Client().ClusterAddSlotsRange(t.Context(), i*slots/2, (i+1)*slots/2-1).Err())
		must(t, n.Client().Do(t.Context(), "cluster", "set-config-epoch", i+1).Err())
		if n == b {
			must(t, a.Client().Do(t.Context(), "cluster", "meet", "127.0.0.1", port, bus).Err())
		}
		c.Addresses = append(c.Addresses, n.shim.Addr())
	}
	for _, n := range []*gatedNode{a, b} {
		waitForCluster(t, n.RedisServer, 2)
		testenv.Eventually(t, "a complete slot map", func() bool { return len(n.Client().ClusterSlots(t.Context()).Val()) == 2 })
	}
	s = open(t, c, prefix, time.Hour)
	for _, n := range []*gatedNode{a, b} {
		mustSwap(t, s, n.newID(), driver.Version{}, newClaim()) // connect and load the script
	}
	return s, a, b
}

func (n *gatedNode) newID() driver.ID { return driver.ID(n.tag) + newID() }

// stall closes the gate and waits until the given number of round trips are held there.
func (n *gatedNode) stall(t *testing.T, s driver.Store, trips int) (resume func()) {
	t.Helper()
	n.gate.Lock()
	resume = sync.OnceFunc(n.gate.Unlock)
	t.Cleanup(resume)
	for range trips {
		before := n.held.Load()
		go func() { _, _, _ = s.Swap(t.Context(), n.newID(), driver.Version{}, newClaim()) }()
		testenv.Eventually(t, "a round trip to start", func() bool { return n.held.Load() > before })
	}
	return resume
}

// setSlot runs CLUSTER SETSLOT on n for the slot of tag.
func (n *gatedNode) setSlot(t *testing.T, tag, how string, other *gatedNode) {
	t.Helper()
	slot, id := n.Client().ClusterKeySlot(t.Context(), tag).Val(), other.Client().Do(t.Context(), "cluster", "myid").Val()
	must(t, n.Client().Do(t.Context(), "cluster", "setslot", slot, how, id).Err())
}

// queueClaims starts a claim for each ID and returns once all are queued. The returned function
// waits for the claims, which must succeed.
func queueClaims(t *testing.T, s driver.Store, ids []driver.ID) (wait func()) {
	t.Helper()
	var calls sync.WaitGroup
	before := queued()
	for _, id := range ids {
		calls.Go(func() {
			if _, swapped, err := s.Swap(t.Context(), id, driver.Version{}, newClaim()); !swapped || err != nil {
				t.Errorf("Swap(%s) = %v, %v; want success", id, swapped, err)
			}
		})
	}
	testenv.Eventually(t, "the claims to be queued", func() bool { return t.Failed() || queued() == before+len(ids) })
	return calls.Wait
}

func TestBatchesPerNode(t *testing.T) {
	s, a, b := startGatedCluster(t, 2) // one round trip at a time
	for _, nodes := range [][2]*gatedNode{{a, b}, {b, a}} {
		stalled, healthy := nodes[0], nodes[1]
		resume := stalled.stall(t, s, 1)
		ids := make([]driver.ID, 40)
		for i := range ids {
			ids[i] = stalled.newID()
		}
		wait := queueClaims(t, s, ids)
		mustSwap(t, s, healthy.newID(), driver.Version{}, newClaim())

		before := stalled.shim.Trips()
		resume()
		wait()
		if n := stalled.shim.Trips() - before; n > len(ids)/2 { // normally 1, but TCP may split the batch
			t.Errorf("got %d round trips for %d queued claims, want a batch", n, len(ids))
		}
	}
}

// Commands do not wait for earlier round trips until half of the pool is in use. A command that
// times out in the queue is never executed.
func TestTimeoutInQueue(t *testing.T) {
	s, a, _ := startGatedCluster(t, 16)
	resume := a.stall(t, s, 8)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	id := a.newID()
	_, _, err := s.Swap(ctx, id, driver.Version{}, newClaim())
	wantNotApplied(t, err)
	wait := queueClaims(t, s, []driver.ID{a.newID()})
	resume()
	wait()
	if bytes.Contains(a.shim.Sent(), []byte(id)) || exists(t, a.RedisServer, id) {
		t.Fatal("the claim was sent after it had timed out")
	}
}

// One batch gets successes, MOVED, ASK and, at the redirects' target, NOSCRIPT.
func TestRedirectsInBatch(t *testing.T) {
	s, a, b := startGatedCluster(t, 2)
	const moved, migrating = "{c}", "{f}" // slots 7365 and 3168
	resume := a.stall(t, s, 1)
	var ids []driver.ID
	for range 5 {
		ids = append(ids, moved+newID(), a.newID(), migrating+newID())
	}
	wait := queueClaims(t, s, ids)
	b.setSlot(t, moved, "node", b)
	a.setSlot(t, moved, "node", b)
	b.setSlot(t, migrating, "importing", a)
	a.setSlot(t, migrating, "migrating", b)
	must(t, b.Client().ScriptFlush(t.Context()).Err())
	resume()
	wait()
	for _, id := range ids {
		owner := b
		if strings.HasPrefix(string(id), a.tag) {
			owner = a
		}
		if keys := owner.Client().Keys(t.Context(), prefix+string(id)).Val(); len(keys) != 1 {
			t.Errorf("%s is not on the node that owns its slot", id)
		}
	}
	testenv.Eventually(t, "claims to go directly to the new owner", func() bool {
		before := a.held.Load()
		mustSwap(t, s, moved+newID(), driver.Version{}, newClaim())
		return a.held.Load() == before
	})
}

// A dead master sends no redirect, so the store must reload the slot map by itself.
func TestDeadMasterIsReplaced(t *testing.T) {
	s, a, b := startGatedCluster(t, 2)
	a.Kill()
	a.shim.Close()
	b.setSlot(t, a.tag, "node", b)
	// go-redis reloads the map after a minute anyway
	ctx, cancel := context.WithTimeout(t.Context(), longTimeout)
	defer cancel()
	testenv.Eventually(t, "a claim on the new master", func() bool {
		must(t, ctx.Err())
		_, _, err := s.Swap(ctx, a.newID(), driver.Version{}, newClaim())
		return err == nil
	})
}

// A batch that never gets a connection is reported as not applied, although it has left the queue.
func TestHangingDialIsNotApplied(t *testing.T) {
	t.Parallel()
	shim := testenv.StartShim(t, testenv.StartRedis(t).Addr())
	shim.Pause()
	c := configFor(shim.Addr())
	c.ConnectTimeout = time.Hour
	wantNotApplied(t, tryClaim(t.Context(), open(t, c, prefix, 10*time.Second)))
}

// A burst uses the open connections if the server accepts no new ones.
func TestBurstNeedsNoNewConnections(t *testing.T) {
	s, a, _ := startGatedCluster(t, 64)
	resume := a.stall(t, s, 2)
	a.shim.Refuse()
	var waits []func()
	for range 20 {
		waits = append(waits, queueClaims(t, s, []driver.ID{a.newID()}))
		// let the batcher start another round trip, if it is going to
		time.Sleep(2 * time.Millisecond)
	}
	resume()
	for _, wait := range waits {
		wait()
	}
}

// queued returns the number of goroutines of queueClaims that are waiting in a batcher.
func queued() (n int) {
	stacks := make([]byte, 4<<20)
	for stack := range strings.SplitSeq(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
		if strings.Contains(stack, " [select") && strings.Contains(stack, "/batch.") && strings.Contains(stack, "queueClaims") {
			n++
		}
	}
	return n
}
