package redisstore_test

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// slots is the number of hash slots in a Cluster.
const slots = 16384

// startNode starts a Cluster node and returns the node and its cluster bus port.
func startNode(t *testing.T, args ...string) (node *testenv.RedisServer, bus string) {
	t.Helper()
	bus = strconv.Itoa(testenv.FreePort())
	return testenv.StartRedis(t, append(args, "--cluster-enabled", "yes", "--cluster-port", bus)...), bus
}

// startCluster starts a Cluster of three masters.
func startCluster(t *testing.T) ([]*testenv.RedisServer, redisstore.Config) {
	t.Helper()
	var nodes []*testenv.RedisServer
	var c redisstore.Config
	for i := range 3 {
		node, bus := startNode(t)
		must(t, node.Client().ClusterAddSlotsRange(t.Context(), i*slots/3, (i+1)*slots/3-1).Err())
		for _, other := range nodes {
			must(t, other.Client().Do(t.Context(), "cluster", "meet", "127.0.0.1", portOf(node), bus).Err())
		}
		nodes, c.Addresses = append(nodes, node), append(c.Addresses, node.Addr())
	}
	for _, node := range nodes {
		waitForCluster(t, node, len(nodes))
	}
	return nodes, c
}

func waitForCluster(t *testing.T, node *testenv.RedisServer, nodes int) {
	t.Helper()
	testenv.Eventually(t, "the Cluster to form", func() bool {
		info := node.Client().ClusterInfo(t.Context()).Val()
		return strings.Contains(info, "cluster_state:ok") && strings.Contains(info, "cluster_known_nodes:"+strconv.Itoa(nodes))
	})
}

func TestCluster(t *testing.T) {
	t.Parallel()
	nodes, c := startCluster(t)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: c.Addresses})
	t.Cleanup(func() { _ = client.Close() })
	t.Run("suite", func(t *testing.T) { runSuite(t, c, client) })
	t.Run("keys are spread over all nodes", func(t *testing.T) {
		for i, node := range nodes {
			if n := node.Client().DBSize(t.Context()).Val(); n == 0 {
				t.Errorf("node %d has no keys", i)
			}
		}
	})
	t.Run("commands go straight to their master", func(t *testing.T) {
		for i, node := range nodes {
			if stats := node.Client().Info(t.Context(), "errorstats").Val(); strings.Contains(stats, "MOVED") {
				t.Errorf("node %d has redirected commands:\n%s", i, stats)
			}
		}
	})
	t.Run("there is no index", func(t *testing.T) {
		s := open(t, c, "{tag}:", longTimeout) // not even if all keys share a slot
		_, _, err := s.List(t.Context(), driver.OnlyUnknown, "", 10)
		must(t, err)
		wantNoIndex(t, s, "it is a Cluster")
		if settings, _, _ := s.Inspect(t.Context()); !strings.Contains(fmt.Sprint(settings), "no index") || client.Exists(t.Context(), "{tag}:.unfinished").Val() != 0 {
			t.Errorf("the index exists, or the settings %q don't mention it", settings)
		}
	})
	t.Run("every master is checked", func(t *testing.T) {
		must(t, nodes[2].Client().ConfigSet(t.Context(), "maxmemory-policy", "allkeys-lru").Err())
		if warnings, err := open(t, c, prefix, longTimeout).Check(t.Context()); err != nil || !strings.Contains(fmt.Sprint(warnings), "allkeys-lru") {
			t.Fatalf("Check = %v, %v; want a warning about allkeys-lru", warnings, err)
		}
	})
	t.Run("a claim without replicas is rolled back", func(t *testing.T) {
		waits := c
		waits.WaitReplicas = new(1)
		s := open(t, waits, prefix, 4*time.Second)
		id := newID()
		_, _, err := s.Swap(t.Context(), id, driver.Version{}, newClaim())
		wantNotApplied(t, err)
		if e, err := s.Get(t.Context(), id); err != nil || e.State != driver.Free {
			t.Fatalf("Get = %+v, %v; want a free ID", e, err)
		}
	})
	t.Run("slot migration", func(t *testing.T) { testSlotMigration(t, nodes, c) })
	t.Run("a node is down", func(t *testing.T) {
		s := open(t, c, prefix, 2*time.Second)
		nodes[1].Kill()
		testenv.Eventually(t, "a claim to fail", func() bool { return tryClaim(t.Context(), s) != nil })
	})
}

// testSlotMigration checks that the store follows ASK redirects while a slot's keys are split
// between two nodes.
func testSlotMigration(t *testing.T, nodes []*testenv.RedisServer, c redisstore.Config) {
	const prefix = "idem:{moving}:"
	ctx, s := t.Context(), open(t, c, prefix, longTimeout)
	ids, claimed := []driver.ID{newID(), newID(), newID(), newID()}, newClaim()
	for _, id := range ids {
		mustSwap(t, s, id, driver.Version{}, claimed)
	}
	slot := int(nodes[0].Client().ClusterKeySlot(ctx, prefix).Val())
	at := slot * 3 / slots
	from, to := nodes[at], nodes[(at+1)%3]
	setSlot := func(node *testenv.RedisServer, how string, other *testenv.RedisServer) {
		t.Helper()
		must(t, node.Client().Do(ctx, "cluster", "setslot", slot, how, other.Client().Do(ctx, "cluster", "myid").Val()).Err())
	}
	setSlot(to, "importing", from)
	setSlot(from, "migrating", to)
	migrate := func(id driver.ID) {
		must(t, from.Client().Migrate(ctx, "127.0.0.1", portOf(to), prefix+string(id), 0, longTimeout).Err())
	}
	migrate(ids[0])
	migrate(ids[1])
	for i, id := range ids {
		// repeat the claim on whichever node has the key
		mustSwap(t, s, id, driver.Version{}, claimed)
		mustSwap(t, s, id, claimed.Version(), newRecord("response"))
		wantReplay(t, s, id, "response")
		if i >= 2 {
			migrate(id)
			wantReplay(t, s, id, "response")
		}
	}
	fresh := newID() // new keys are created on the importing node
	mustSwap(t, s, fresh, driver.Version{}, claimed)
	setSlot(to, "node", to)
	setSlot(from, "node", to)
	mustSwap(t, s, fresh, claimed.Version(), newRecord("response"))
	for _, id := range append(ids, fresh) {
		wantReplay(t, s, id, "response")
	}
}

// An attempt whose reply was lost may have been applied. The error must not wrap ErrNotApplied,
// even if the Cluster client retries internally and the retry fails before it is sent.
func TestClusterLostReply(t *testing.T) {
	t.Parallel()
	shim := testenv.StartShim(t, "127.0.0.1:1")
	_, port, err := net.SplitHostPort(shim.Addr())
	must(t, err)
	node, _ := startNode(t, "--cluster-announce-port", port)
	shim.Redirect(node.Addr())
	must(t, node.Client().ClusterAddSlotsRange(t.Context(), 0, slots-1).Err())
	waitForCluster(t, node, 1)
	s := open(t, redisstore.Config{Addresses: []string{shim.Addr(), shim.Addr()}, PoolSize: 1}, prefix, longTimeout)
	must(t, tryClaim(t.Context(), s))

	// Only the store repeats a command, and it makes three attempts.
	shim.LoseReplies("evalsha", 100)
	if err := tryClaim(t.Context(), s); err == nil || errors.Is(err, driver.ErrNotApplied) || shim.Lost() != 3 {
		t.Fatalf("got %v and %d lost replies, want an error without ErrNotApplied and 3 lost replies", err, shim.Lost())
	}
	shim.LoseReplies("evalsha", 0)
	must(t, tryClaim(t.Context(), s))

	shim.Refuse() // makes every retry fail before it is sent
	shim.LoseReplies("evalsha", 1)
	if err := tryClaim(t.Context(), s); err == nil || errors.Is(err, driver.ErrNotApplied) || shim.Lost() != 4 {
		t.Fatalf("got %v and %d lost replies, want an error without ErrNotApplied and 4 lost replies", err, shim.Lost())
	}
}

// awaitFailure waits until each of the nodes has marked some other node as failed.
func awaitFailure(t *testing.T, nodes ...*testenv.RedisServer) {
	t.Helper()
	for _, node := range nodes {
		node.Do("config", "set", "cluster-node-timeout", 2000)
	}
	for _, node := range nodes {
		testenv.Eventually(t, "a node to be marked as failed", func() bool {
			return strings.Contains(node.Client().ClusterNodes(t.Context()).Val(), "master,fail ")
		})
	}
}

// A master that has been replaced stays in the Cluster, without slots, until someone removes it.
func TestClusterWithDeadMasterWithoutSlots(t *testing.T) {
	t.Parallel()
	nodes, c := startCluster(t)
	dead, bus := startNode(t)
	for _, node := range nodes {
		node.Do("cluster", "meet", "127.0.0.1", portOf(dead), bus)
	}
	for _, node := range nodes {
		waitForCluster(t, node, len(nodes)+1)
		testenv.Eventually(t, "the handshake", func() bool {
			return !strings.Contains(node.Client().ClusterNodes(t.Context()).Val(), "handshake")
		})
	}
	dead.Kill()
	awaitFailure(t, nodes...)

	c.RequireNoeviction = true
	s := open(t, c, prefix, longTimeout)
	_, err := s.Check(t.Context())
	must(t, err)
	must(t, tryClaim(t.Context(), s))
	if n := countEntries(t, s); n != 1 {
		t.Errorf("got %d entries, want 1", n)
	}
}

// The keys of a failed master must stay apart from the others, and provably free.
func TestClusterWithFailedMaster(t *testing.T) {
	t.Parallel()
	nodes, c := startCluster(t)
	nodes[0].Kill()
	awaitFailure(t, nodes[1:]...)

	s := open(t, c, prefix, longTimeout)
	_, _ = s.Get(t.Context(), newID()) // loads the topology
	var id driver.ID
	testenv.Eventually(t, "an ID of the failed master", func() bool {
		id = newID()
		return s.Shard(id) == nodes[0].Addr()
	})
	_, _, err := s.Swap(t.Context(), id, driver.Version{}, newClaim())
	wantNotApplied(t, err)
}

// go-redis tries the seed nodes in random order, so each store may begin with the hung one.
func TestHungSeedNode(t *testing.T) {
	t.Parallel()
	nodes, c := startCluster(t)
	hung := testenv.StartShim(t, nodes[0].Addr())
	hung.Pause()
	c.Addresses = []string{hung.Addr(), nodes[1].Addr()}
	var stores sync.WaitGroup
	for range 16 {
		s := open(t, c, prefix, 2*time.Second) // the default
		stores.Go(func() {
			if _, err := s.Check(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	stores.Wait()
}
