package stores

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

const (
	// plannedFailovers is how often each topology fails over, as in several rolling updates.
	plannedFailovers = 10
	// hiddenFailovers is that number if INFO hides the replicas. It promotes each server twice.
	hiddenFailovers = 4
)

// A replicaSet is a Redis master with its replicas.
type replicaSet []*testenv.RedisServer

func startReplicaSet(t *testing.T, replicas int) replicaSet {
	t.Helper()
	set := replicaSet{testenv.StartRedis(t)}
	for range replicas {
		set = append(set, harness.StartRedisReplica(t, set[0]))
	}
	return set
}

// awaitSync waits until all other servers have caught up with master.
func (set replicaSet) awaitSync(t *testing.T, master *testenv.RedisServer) {
	t.Helper()
	conn := master.Client().Conn() // WAIT covers only writes made on the same connection
	defer conn.Close()
	harness.Eventually(t, "the replicas to catch up", func() bool {
		conn.Do(t.Context(), "set", "sync", "x")
		n, _ := conn.Do(t.Context(), "wait", len(set)-1, 200).Int()
		return n == len(set)-1
	})
}

// follow makes all other servers replicas of master.
func (set replicaSet) follow(t *testing.T, master *testenv.RedisServer) {
	t.Helper()
	for _, s := range set {
		harness.Eventually(t, "a server to follow the new master", func() bool { // Sentinel disconnects clients
			return s == master || s.Client().Do(t.Context(), "replicaof", "127.0.0.1", master.Port()).Err() == nil
		})
	}
}

// awaitPayments waits until every client of harness.PayDuring has made a few more payments.
func awaitPayments(t *testing.T, up *harness.Upstream) {
	t.Helper()
	want := len(up.Requests()) + 3*harness.TrafficClients
	harness.Eventually(t, "more payments", func() bool { return len(up.Requests()) >= want })
}

// wantReplays retries every payment that up has executed, and checks that none runs again.
func wantReplays(t *testing.T, p *harness.Proxy, up *harness.Upstream) {
	t.Helper()
	paid, unreplayed := up.Requests(), 0
	for _, r := range paid {
		if p.Send(t, harness.Request{Key: r.Header.Get("Idempotency-Key"), Body: string(r.Body)}).Status != 201 {
			unreplayed++
		}
	}
	if again := len(up.Requests()) - len(paid); again > 0 || unreplayed > 0 {
		t.Errorf("of %d payments, %d ran twice, and %d retries were rejected", len(paid), again, unreplayed)
	}
}

// rideOutFailovers runs a proxy with default settings through planned failovers. Each call of
// failOver must return when the replicas have caught up with the new master.
func rideOutFailovers(t *testing.T, s harness.Store, failovers int, failOver func(up *harness.Upstream)) {
	t.Helper()
	up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	failed := harness.PayDuring(t, p.Addr, up, func() {
		for range failovers {
			failOver(up)
			awaitPayments(t, up)
			awaitReplicasBehind(t, p, 0)
		}
	})
	if failed > 0 {
		t.Errorf("%d payments failed, want none", failed)
	}
	wantReplays(t, p, up)
	p.AwaitMetrics(t, map[string]float64{"store_data_loss_total": 0})
}

// With two replicas, the one that is not promoted goes on acknowledging the old master's writes.
func TestPlannedSentinelFailovers(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		replicas, failovers int
		login               string
	}{
		"one replica":  {1, plannedFailovers, ""},
		"two replicas": {2, plannedFailovers, ""},
		"without INFO": {2, hiddenFailovers, withoutInfo},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := startReplicaSet(t, tt.replicas)
			addUserWithoutInfo(set...)
			master := set[0]
			set.awaitSync(t, master)
			sentinel := testenv.StartSentinel(t, "m", master)
			sentinel.Do("sentinel", "set", "m", "down-after-milliseconds", 60_000)
			store := harness.Store{YAML: fmt.Sprintf(`type: redis, key_prefix: "shop:", redis: {addresses: [%q], master_name: m, %s}`, sentinel.Addr(), tt.login)}

			rideOutFailovers(t, store, tt.failovers, func(up *harness.Upstream) {
				harness.Eventually(t, "Sentinel to begin a failover", func() bool {
					return sentinel.Client().Do(t.Context(), "sentinel", "failover", "m").Err() == nil
				})
				old := master
				harness.Eventually(t, "Sentinel to switch", func() bool {
					info := sentinel.Client().Info(t.Context(), "sentinel").Val()
					for _, s := range set {
						if strings.Contains(info, "address="+s.Addr()+",") {
							master = s
						}
					}
					return master != old
				})
				awaitPayments(t, up)
				set.follow(t, master) // Sentinel would take ten seconds for the old master
				set.awaitSync(t, master)
			})
		})
	}
}

// A managed service promotes the replica, and then points its endpoint at it. The open connections
// still lead to the old master, which accepts writes until it is demoted.
//
// The test doesn't run beside others, because each Redis command passes through relays in this
// process. If they add 100 ms to a round trip, the proxy rightly reports the replica as behind.
func TestPlannedFailoversBehindEndpoint(t *testing.T) {
	omitReplicas := replaceLines(`connected_slaves|slave\d|repl_backlog_active|master_replid2?`, "")
	for name, tt := range map[string]struct {
		failovers int
		login     string
		editInfo  func(string) string
	}{
		"with INFO":        {failovers: plannedFailovers},
		"without INFO":     {failovers: hiddenFailovers, login: withoutInfo},
		"omitted replicas": {failovers: hiddenFailovers, editInfo: omitReplicas},
		"placeholder":      {failovers: hiddenFailovers, editInfo: listPlaceholder},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := startReplicaSet(t, 1)
			addUserWithoutInfo(set...)
			set.awaitSync(t, set[0])
			endpoint := testenv.StartShim(t, set[0].Addr())
			addr := endpoint.Addr()
			if tt.editInfo != nil {
				addr = startInfoEditor(t, addr, tt.editInfo)
			}

			store := harness.RedisStoreAt(addr, harness.DefaultTimeout, tt.login)
			rideOutFailovers(t, store, tt.failovers, func(up *harness.Upstream) {
				set[0], set[1] = set[1], set[0]
				set[0].Do("replicaof", "no", "one")
				endpoint.Redirect(set[0].Addr())
				awaitPayments(t, up)
				set.follow(t, set[0])
				set.awaitSync(t, set[0])
			})
		})
	}
}

// A takeover doesn't pause the old master's clients, as a plain CLUSTER FAILOVER does.
func TestPlannedClusterFailovers(t *testing.T) {
	t.Parallel()
	t.Run("with INFO", func(t *testing.T) { testPlannedClusterFailovers(t, plannedFailovers, "") })
	t.Run("without INFO", func(t *testing.T) { testPlannedClusterFailovers(t, hiddenFailovers, withoutInfo) })
}

func testPlannedClusterFailovers(t *testing.T, failovers int, login string) {
	t.Parallel()
	var set replicaSet
	bus := strconv.Itoa(testenv.FreePort())
	for _, port := range []string{bus, strconv.Itoa(testenv.FreePort())} {
		set = append(set, testenv.StartRedis(t, "--cluster-enabled", "yes", "--cluster-port", port))
	}
	set[0].Do("cluster", "addslotsrange", 0, 16383)
	set[1].Do("cluster", "meet", "127.0.0.1", set[0].Port(), bus)
	harness.Eventually(t, "the Cluster to form", func() bool {
		return set[1].Client().Do(t.Context(), "cluster", "replicate", set[0].Do("cluster", "myid")).Err() == nil
	})
	set.awaitSync(t, set[0])
	addUserWithoutInfo(set...)

	store := harness.RedisStoreAt(set[0].Addr(), harness.DefaultTimeout, login)
	rideOutFailovers(t, store, failovers, func(up *harness.Upstream) {
		// Cut the replication first, because the nodes of one machine agree within a millisecond.
		set[0], set[1] = set[1], set[0]
		set[0].Do("config", "set", "masterauth", "wrong")
		set[0].Do("client", "kill", "type", "master")
		offset := replicationOffset(t, set[1])
		harness.Eventually(t, "the old master to accept a claim", func() bool { return replicationOffset(t, set[1]) > offset+200 })
		set[0].Do("cluster", "failover", "takeover")
		set[0].Do("config", "set", "masterauth", "")
		awaitPayments(t, up)
		set.awaitSync(t, set[0])
	})
}

func replicationOffset(t *testing.T, master *testenv.RedisServer) int64 {
	t.Helper()
	return master.Do("role").([]any)[1].(int64)
}

// The new instance has never seen the replica, which has already been promoted.
func TestInstanceStartsDuringFailover(t *testing.T) {
	t.Parallel()
	set := startReplicaSet(t, 1)
	set.awaitSync(t, set[0])
	endpoint := testenv.StartShim(t, set[0].Addr())
	set[1].Do("replicaof", "no", "one")

	s := harness.RedisStoreAt(endpoint.Addr(), harness.DefaultTimeout)
	up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	pending := sendConcurrently(p, newPayments(8))
	harness.Eventually(t, "the old master to accept the claims", func() bool {
		return len(set[0].Client().Keys(t.Context(), s.Prefix+"[^.]*").Val()) == len(pending)
	})
	endpoint.Redirect(set[1].Addr())
	for _, d := range pending {
		d.Wait(t).WantFresh(t, 201)
	}
	set[0].Kill()
	wantReplays(t, p, up)
}
