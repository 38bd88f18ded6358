package stores

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests a master that comes back after its replica has been promoted, and the events that
// look like that. CI runs the tests named TestReturningMaster… on several versions of Redis.

// A comeback says with which data a crashed master restarts.
type comeback int

const (
	fromAOF comeback = iota
	fromSnapshot
	empty
)

// crashMaster kills the first server, after preparing what it will come back with.
func (set replicaSet) crashMaster(t *testing.T, data comeback) {
	t.Helper()
	master := set[0]
	switch data {
	case fromAOF:
		master.Do("config", "set", "appendonly", "yes")
		harness.Eventually(t, "the AOF to be written", func() bool {
			return infoNumber(t, master, "persistence", "aof_rewrite_scheduled")+infoNumber(t, master, "persistence", "aof_rewrite_in_progress") == 0
		})
		master.Do("config", "rewrite")
	case fromSnapshot:
		master.Do("save")
	case empty:
		defer os.Remove(filepath.Join(master.Dir(), "dump.rdb")) // a synchronization may have saved it
	}
	master.Kill()
}

// awaitRoster waits until an instance has shared the addresses of master's replicas, and returns
// the name of that entry.
func awaitRoster(t *testing.T, master *testenv.RedisServer) (key string) {
	t.Helper()
	harness.Eventually(t, "the shared roster", func() bool {
		key = strings.Join(master.Client().Keys(t.Context(), "*.replicas").Val(), "")
		return key != ""
	})
	return key
}

// runEarlierInstance runs an instance until it has shared its roster, and stops it.
func runEarlierInstance(t *testing.T, store harness.Store, master *testenv.RedisServer) {
	t.Helper()
	earlier := startShop(t, store, 1, harness.PaymentsRoute)
	awaitRoster(t, master)
	earlier.instances[0].Stop()
}

// awaitCheck waits until an instance has read the INFO of server.
func awaitCheck(t *testing.T, server *testenv.RedisServer) {
	t.Helper()
	server.Do("config", "resetstat")
	harness.Eventually(t, "a periodic check", func() bool {
		stats := server.Do("info", "commandstats").(string)
		server.Do("config", "resetstat")
		return strings.Contains(stats, "cmdstat_info")
	})
}

// payUntilSwitch starts to pay while the store's address leads to the former master, and calls
// switchMaster when that has lasted for lateMove.
func (s *shop) payUntilSwitch(t *testing.T, switchMaster func()) {
	t.Helper()
	switched := make(chan struct{})
	time.AfterFunc(lateMove, func() {
		defer close(switched)
		switchMaster()
	})
	s.payDuring(t, func() { <-switched })
}

func (s *shop) wantNo503(t *testing.T) {
	t.Helper()
	if s.unavailable > 0 {
		t.Errorf("clients got 503 %d times, want none", s.unavailable)
	}
}

func TestReturningMasterRepeatsNothing(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		replicas int
		data     comeback
		// the times from the promotion to the master's return, and from then to the address's move
		downtime, delay time.Duration
	}{
		"prompt move":     {1, fromAOF, 0, time.Second},
		"late move":       {1, fromAOF, 0, lateMove},
		"long downtime":   {1, fromAOF, lateMove, lateMove},
		"two replicas":    {2, fromAOF, 0, lateMove},
		"from a snapshot": {1, fromSnapshot, 0, lateMove},
		"without data":    {1, empty, 0, lateMove},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startEndpointSet(t, tt.replicas)
			s := startShop(t, e.store, 1, harness.PaymentsRoute)
			s.payDuring(t, func() {
				e.crashMaster(t, tt.data)
				e.promote()
				time.Sleep(tt.downtime)
				e.replicaSet[0].Restart()
				time.Sleep(tt.delay)
				e.move()
				awaitPayments(t, s.up)
			})
			e.finish(t, s)
			s.wantEachPaymentOnce(t)
		})
	}
}

// Payments are already waiting for the replica when the master crashes. It then stays down for
// longer than they would wait.
func TestReturningMasterAfterBrokenReplication(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		e.replicaSet[0].Do("save")
		e.replicaSet[1].Do("replicaof", "127.0.0.1", testenv.FreePort())
		harness.Eventually(t, "a change to wait for the replica", func() bool {
			return infoNumber(t, e.replicaSet[0], "clients", "blocked_clients") > 0
		})
		e.replicaSet[0].Kill()
		e.promote()
		time.Sleep(lateMove)
		e.replicaSet[0].Restart()
		time.Sleep(lateMove)
		e.move()
		awaitPayments(t, s.up)
	})
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// The master comes back without the claims of the running payments, which only the replica has.
func TestReturningMasterLacksRunningPayments(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.pay(0)
	e.replicaSet[0].Do("save")
	gate := harness.NewGate(t)
	s.up.SetHandler(harness.Gated(gate, harness.Created))
	var clients sync.WaitGroup
	for range 10 {
		clients.Go(func() { s.pay(0) })
		gate.AwaitArrival(t)
	}

	e.replicaSet[0].Kill()
	e.promote()
	e.replicaSet[0].Restart()
	gate.Open()
	harness.Eventually(t, "the records to reach the former master", func() bool {
		return len(e.replicaSet[0].Client().Keys(t.Context(), e.store.Prefix+"[^.]*").Val()) == 11
	})
	e.move()
	clients.Wait()
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// The replica follows the restarted master, and is promoted before the periodic check lists it.
func TestReturningMasterIsFollowedBeforeThePromotion(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	master := e.replicaSet[0]
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.pay(0)
	awaitCheck(t, master)
	master.Do("config", "set", "save", "3600 1") // saves a snapshot at the shutdown
	master.Restart()
	e.awaitSync(t, master)

	e.promote()
	s.payUntilSwitch(t, e.move)
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

func TestReturningMasterAndNewInstance(t *testing.T) {
	t.Parallel()
	crash := func(data comeback) func(*testing.T, *endpointSet) {
		return func(t *testing.T, e *endpointSet) {
			e.crashMaster(t, data)
			e.promote()
			e.replicaSet[0].Restart()
		}
	}
	for name, failOver := range map[string]func(*testing.T, *endpointSet){
		"from its AOF":     crash(fromAOF),
		"from a snapshot":  crash(fromSnapshot),
		"planned failover": func(_ *testing.T, e *endpointSet) { e.promote() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startEndpointSet(t, 1)
			runEarlierInstance(t, e.store, e.replicaSet[0])
			failOver(t, e)

			s := startShop(t, e.store, 1, harness.PaymentsRoute)
			s.payUntilSwitch(t, e.move)
			e.finish(t, s)
			s.wantEachPaymentOnce(t)
		})
	}
}

// A master that is loading its data answers INFO, but no read of the roster.
func TestReturningMasterLoadsWhileInstanceStarts(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	master := e.replicaSet[0]
	runEarlierInstance(t, e.store, master)
	// Loading takes seven seconds, and the master answers its clients after every 2 MB.
	master.Do("eval", `for i = 1, 700 do redis.call("setrange", "filler" .. i, 65536, "x") end return 1`, 0)
	e.awaitSync(t, master)
	master.Do("config", "set", "rdbcompression", "no")
	e.crashMaster(t, fromSnapshot)
	e.promote()
	master.BeginRestart("--key-load-delay", "10000")

	s := startShop(t, e.store, 0, harness.PaymentsRoute)
	s.instances = append(s.instances, harness.Start(t, harness.Config{
		Store: e.store, UpstreamURL: s.up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true,
	}))
	harness.Eventually(t, "the master to load its data", func() bool { return master.Client().Ping(t.Context()).Err() == nil })
	s.payUntilSwitch(t, e.move)
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// startSentinelSet starts a master, a replica, and a Sentinel that fails over only on request. The
// store logs in as a user of its own.
func startSentinelSet(t *testing.T) (replicaSet, *testenv.RedisServer, harness.Store) {
	t.Helper()
	user := []string{"--user", "app", "on", ">password-of-redis", "~*", "+@all"}
	master := testenv.StartRedis(t, user...)
	set := replicaSet{master, testenv.StartRedis(t, append(user, "--replicaof", "127.0.0.1", fmt.Sprint(master.Port()))...)}
	set.awaitSync(t, master)
	sentinel := testenv.StartSentinel(t, "m", master)
	sentinel.Do("sentinel", "set", "m", "down-after-milliseconds", 60_000, "failover-timeout", 60_000)
	return set, sentinel, harness.Store{YAML: fmt.Sprintf(
		"type: redis, redis: {addresses: [%q], master_name: m, username: app, password: password-of-redis}", sentinel.Addr())}
}

// awaitRole waits until server is a "master" or a "slave".
func awaitRole(t *testing.T, server *testenv.RedisServer, role string) {
	t.Helper()
	harness.Eventually(t, "a server to become a "+role, func() bool {
		reply, _ := server.Client().Do(t.Context(), "role").Slice()
		return len(reply) > 0 && reply[0] == role
	})
}

// The master restarts after Sentinel has promoted the replica. Sentinel goes on naming that master
// until it sees the promotion in the replica's INFO, which the test delays.
func TestReturningMasterDuringSentinelFailover(t *testing.T) {
	t.Parallel()
	set, sentinel, store := startSentinelSet(t)
	master, replica := set[0], set[1]
	running := startShop(t, store, 1, harness.PaymentsRoute)
	awaitRoster(t, master)
	harness.Eventually(t, "Sentinel to know the replica", func() bool {
		return strings.Contains(fmt.Sprint(sentinel.Do("sentinel", "replicas", "m")), "ok")
	})

	var added *shop
	running.payDuring(t, func() {
		replica.Do("acl", "setuser", "default", "-info")
		sentinel.Do("sentinel", "failover", "m")
		awaitRole(t, replica, "master")
		set.crashMaster(t, fromSnapshot)
		master.Restart()

		added = startShop(t, store, 1, harness.PaymentsRoute)
		added.payUntilSwitch(t, func() {
			harness.Poll(func() bool {
				return replica.Client().Do(t.Context(), "acl", "setuser", "default", "+info").Err() == nil
			})
		})
		awaitSentinels(t, []*testenv.RedisServer{sentinel}, replica)
	})
	master.Kill()
	running.wantEachPaymentOnce(t)
	added.wantEachPaymentOnce(t)
}

// The proxy has found the new master before the former one comes back with another replication ID.
// One more connection then reaches it, as if a second DNS server or Sentinel were late.
func TestReturningMasterIsNamedAgain(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	stale := testenv.StartShim(t, e.replicaSet[0].Addr())
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		e.crashMaster(t, fromAOF)
		e.promote()
		e.move()
		s.awaitReplicasBehind(t, 1)
		e.replicaSet[0].Restart()

		e.endpoint.Redirect(stale.Addr())
		e.replicaSet[1].Do("client", "kill", "type", "normal")
		harness.Eventually(t, "a connection to the former master", func() bool { return stale.Accepted() > 0 })
		time.Sleep(time.Second) // each client sends a payment
		e.move()
		awaitPayments(t, s.up)
	})
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// A promoted replica whose statistics have been reset could be mistaken for a restarted one.
func TestReturningMasterAndResetStatistics(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		e.crashMaster(t, fromAOF)
		e.promote()
		e.replicaSet[1].Do("config", "resetstat")
		e.replicaSet[0].Restart()
		time.Sleep(lateMove)
		e.move()
		awaitPayments(t, s.up)
	})
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// The proxy sees the former master as a replica, which has the new master's replication ID. It must
// accept the new master as soon as the address moves.
func TestReturningMasterAsReplicaCausesNoOutage(t *testing.T) {
	t.Parallel()
	for name, demote := range map[string]func(*testing.T, *endpointSet){
		"FAILOVER": func(_ *testing.T, e *endpointSet) { e.replicaSet[0].Do("failover") },
		"REPLICAOF": func(t *testing.T, e *endpointSet) {
			e.promote()
			e.follow(t, e.replicaSet[1])
		},
		"crash": func(t *testing.T, e *endpointSet) {
			e.crashMaster(t, fromAOF)
			e.promote()
			e.replicaSet[0].Restart("--replicaof", "127.0.0.1", fmt.Sprint(e.replicaSet[1].Port()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startEndpointSet(t, 1)
			s := startShop(t, e.store, 1, harness.PaymentsRoute)
			s.payDuring(t, func() {})
			demote(t, e)
			awaitRole(t, e.replicaSet[1], "master")
			e.awaitSync(t, e.replicaSet[1])
			awaitCheck(t, e.replicaSet[0])

			e.move()
			s.payDuring(t, func() { awaitCheck(t, e.replicaSet[1]) })
			s.wantNo503(t)
			s.wantEachPaymentOnce(t)
		})
	}
}

// Payments wait while the address still leads to the demoted master.
func TestReturningMasterAsReplicaDuringPayments(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		e.replicaSet[0].Do("failover")
		awaitRole(t, e.replicaSet[1], "master")
		time.Sleep(time.Second)
		e.move()
	})
	s.wantNo503(t)
	s.wantEachPaymentOnce(t)
}

// Sentinel demotes the former master itself. Valkey's can do that before the promotion.
func TestReturningMasterAsReplicaOfSentinel(t *testing.T) {
	t.Parallel()
	set, sentinel, store := startSentinelSet(t)
	failover := []any{"sentinel", "failover", "m"}
	if strings.Contains(sentinel.Do("info", "server").(string), "server_name:valkey") {
		failover = append(failover, "coordinated")
	}
	s := startShop(t, store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		harness.Eventually(t, "Sentinel to begin a failover", func() bool { return sentinel.Client().Do(t.Context(), failover...).Err() == nil })
		awaitSentinels(t, []*testenv.RedisServer{sentinel}, set[1])
		awaitRole(t, set[0], "slave")
	})
	s.wantNo503(t)
	s.wantEachPaymentOnce(t)
}

// A replica that restarts from its snapshot as a master delays even a new instance only once.
func TestReturningMasterThatWasAReplica(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	runEarlierInstance(t, e.store, e.replicaSet[0])
	e.replicaSet[1].Do("save")
	e.replicaSet[1].Restart("--replicaof", "no", "one")

	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() { s.awaitReplicasBehind(t, 1) })
	s.wantNo503(t)
	s.instances[0].AwaitMetrics(t, map[string]float64{`store_failures_total{op="claim"}`: 0})
	s.wantEachPaymentOnce(t)
}

// The replica restarts without reaching its master, and is promoted. It looks like a master that
// has loaded a snapshot, but the connections must move to it.
func TestRestartedReplicaIsPromoted(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	replica, nowhere := e.replicaSet[1], fmt.Sprint(testenv.FreePort())
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.pay(0)
	replica.Do("replicaof", "127.0.0.1", nowhere)
	replica.Do("save")
	replica.Restart("--replicaof", "127.0.0.1", nowhere)
	e.promote()
	e.move()

	s.payDuring(t, func() { s.awaitReplicasBehind(t, 1) })
	e.finish(t, s)
	s.losesMarker = true
	s.wantEachPaymentOnce(t)
}

// The first successor dies before the other replica follows it, and that one is promoted too.
func TestSecondReplicaIsPromoted(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 2)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.pay(0)
	e.replicaSet[0].Kill()
	e.promote()
	e.move()
	s.awaitReplicasBehind(t, 2)

	e.replicaSet[2].Do("replicaof", "no", "one")
	e.endpoint.Redirect(e.replicaSet[2].Addr())
	e.replicaSet[1].Kill()
	s.payDuring(t, func() {})
	s.wantNo503(t)
	s.losesMarker = true
	s.wantEachPaymentOnce(t)
}

// An instance starts during a failback, and finds the roster from before the first failover. That
// must not make it believe that its master has just taken over, and has no replica to wait for.
func TestOutdatedSharedRosterIsIgnored(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	first, second := e.replicaSet[0], e.replicaSet[1]
	runEarlierInstance(t, e.store, first)
	first.Do("failover")
	awaitRole(t, second, "master")
	e.awaitSync(t, second)
	e.move()
	first.Do("replicaof", "no", "one")

	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	var client sync.WaitGroup
	client.Go(func() { s.pay(0) })
	harness.Eventually(t, "the former master to accept the claim", func() bool {
		return len(second.Client().Keys(t.Context(), e.store.Prefix+"[^.]*").Val()) == 1
	})
	e.endpoint.Redirect(first.Addr())
	client.Wait()
	second.Kill()
	s.wantEachPaymentOnce(t)
}

// The address returns to the restarted master, which has never followed its successor. An instance
// that has just started on that successor must not keep its connections to it.
func TestReturningMasterTakesOverAgain(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	first, second := e.replicaSet[0], e.replicaSet[1]
	e.crashMaster(t, fromAOF)
	e.promote()
	e.move()
	first.Restart()

	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	e.endpoint.Redirect(first.Addr())
	s.pay(0)
	second.Kill()
	s.losesMarker = true
	s.wantEachPaymentOnce(t)
}

// Neither a first start, nor a restart of Redis or the proxy, waits for a replica that never was.
func TestReturningMasterWithoutReplicaIsNotAwaited(t *testing.T) {
	t.Parallel()
	for name, data := range map[string]comeback{"from its AOF": fromAOF, "from a snapshot": fromSnapshot} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := startReplicaSet(t, 0)
			store := harness.RedisStoreAt(set[0].Addr(), harness.DefaultTimeout)
			s := startShop(t, store, 1, harness.PaymentsRoute)
			payWithoutWait := func() {
				s.payDuring(t, func() {})
				if strings.Contains(set[0].Do("info", "commandstats").(string), "cmdstat_wait") {
					t.Error("the proxy has waited for a replica")
				}
			}

			payWithoutWait()
			set.crashMaster(t, data)
			set[0].Restart()
			payWithoutWait()
			s.instances[0].Restart()
			payWithoutWait()
			s.wantEachPaymentOnce(t)
		})
	}
}

func TestSharedRosterIsBriefAndNoKey(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	master := e.replicaSet[0]
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	run := func(args ...string) string {
		exit, stdout, stderr := harness.Run(t, args...)
		if exit != 0 {
			t.Fatalf("%s: exit code %d\n%s%s", args, exit, stdout, stderr)
		}
		return stdout
	}
	config := s.instances[0].ConfigFile
	roster := awaitRoster(t, master)
	if ttl := master.Client().TTL(t.Context(), roster).Val(); ttl <= 0 || ttl > 2*time.Minute {
		t.Errorf("the roster expires in %v, want at most two minutes", ttl)
	}
	if listed := run("keys", "list", "--json", "-c", config); strings.Contains(listed, "hash") {
		t.Errorf("keys list printed %s, want no key", listed)
	}

	s.instances[0].Stop()
	run("keys", "purge", "--all", "--yes", "-c", config)
	if master.Do("del", roster) != int64(1) {
		t.Error("keys purge has removed the roster")
	}
	run("validate", "--check-store", config)
	if master.Do("exists", roster) != int64(0) {
		t.Error("validate has written the roster")
	}

	// Later instances must not wait for a replica that has been given up.
	s.instances[0].Relaunch()
	awaitRoster(t, master)
	e.replicaSet[1].Kill()
	harness.Eventually(t, "the roster to be deleted", func() bool { return master.Do("exists", roster) == int64(0) })
	s.instances[0].AwaitMetrics(t, map[string]float64{"store_data_loss_total": 0})
}
