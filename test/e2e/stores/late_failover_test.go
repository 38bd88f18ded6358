package stores

import (
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests failovers in which the store's address reaches the new master late, and the
// events that look like them.

// A shop is a service behind some instances, with clients that retry a 503.
type shop struct {
	up        *harness.Upstream
	instances []*harness.Proxy
	targets   []string // the paths that the clients share; "/pay" by default
	// losesMarker is set if the test promotes a replica that lacks an instance's latest marker.
	losesMarker bool

	mu          sync.Mutex
	payments    []harness.Request
	unavailable int      // responses with 503
	rejections  []string // first responses other than 201 and 503
}

func startShop(t *testing.T, store harness.Store, instances int, routes string) *shop {
	t.Helper()
	s := &shop{up: harness.NewUpstream(t, harness.Created), targets: []string{"/pay"}}
	for range instances {
		s.instances = append(s.instances, harness.Start(t, harness.Config{
			Store: store, UpstreamURL: s.up.URL, Routes: routes, Log: "level: warn",
		}))
	}
	return s
}

// pay makes a payment as the client with the given number, and retries it after each 503.
func (s *shop) pay(client int) {
	r := harness.Request{Target: s.targets[client%len(s.targets)], Key: harness.NewKey()}
	harness.Poll(func() bool {
		res, err := harness.RoundTrip(s.instances[client%len(s.instances)].Addr, r)
		s.mu.Lock()
		defer s.mu.Unlock()
		switch {
		case err == nil && res.Status == http.StatusServiceUnavailable:
			s.unavailable++
			return false
		case err != nil || res.Status != http.StatusCreated:
			s.rejections = append(s.rejections, fmt.Sprintf("error %v and response %v", err, res))
		}
		return true
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.payments = append(s.payments, r)
}

// payDuring makes payments before, during, and after disrupt.
func (s *shop) payDuring(t *testing.T, disrupt func()) {
	t.Helper()
	var clients sync.WaitGroup
	var stopped atomic.Bool
	defer clients.Wait()
	defer stopped.Store(true)
	for i := range harness.TrafficClients {
		clients.Go(func() {
			for ; !stopped.Load(); time.Sleep(200 * time.Millisecond) {
				s.pay(i)
			}
		})
	}

	awaitPayments(t, s.up)
	disrupt()
	awaitPayments(t, s.up)
}

// wantEachPaymentOnce retries every payment on any instance, and checks that each has run once
// and is replayed. No client may have been told anything but to retry.
func (s *shop) wantEachPaymentOnce(t *testing.T) {
	t.Helper()
	for _, p := range s.instances {
		p.AwaitMetrics(t, map[string]float64{`unrecorded_responses{route="payments"}`: 0})
	}
	blocked := 0
	for i, r := range s.payments {
		if s.instances[i%len(s.instances)].SendUntilFinal(t, r).Status != http.StatusCreated {
			blocked++
		}
	}

	executions := map[string]int{}
	for _, r := range s.up.Requests() {
		executions[r.Header.Get("Idempotency-Key")]++
	}
	twice := len(s.up.Requests()) - len(executions)
	never := len(s.payments) - len(executions)
	t.Logf("of %d payments, %d ran twice, %d never ran, and %d are blocked; clients got 503 %d times",
		len(s.payments), twice, never, blocked, s.unavailable)
	if twice > 0 || never > 0 || blocked > 0 {
		t.Error("want each payment to run once, and to be replayed")
	}
	if len(s.rejections) > 0 {
		t.Errorf("%d payments were rejected, the first with %s", len(s.rejections), s.rejections[0])
	}
	for _, p := range s.instances {
		if losses := p.Metric(t, "idemproxy_store_data_loss_total"); losses > 0 && !s.losesMarker {
			t.Errorf("an instance has reported %v losses of data", losses)
		}
	}
}

// awaitReplicasBehind waits until each instance reports the given number.
func (s *shop) awaitReplicasBehind(t *testing.T, want float64) {
	t.Helper()
	for _, p := range s.instances {
		awaitReplicasBehind(t, p, want)
	}
}

// An endpointSet is a replicaSet behind an address that can move, like a DNS name. The first server
// is the master, and the second is the replica that is promoted.
type endpointSet struct {
	replicaSet
	endpoint *testenv.Shim
	next     string // the address of the second server
	store    harness.Store
}

// startEndpointSet starts servers that are old enough for their uptime to rule out a restart. The
// settings are added to the store's.
func startEndpointSet(t *testing.T, replicas int, settings ...string) *endpointSet {
	t.Helper()
	set := startReplicaSet(t, replicas)
	set.awaitSync(t, set[0])
	set.awaitUptime(t)
	endpoint := testenv.StartShim(t, set[0].Addr())
	return &endpointSet{set, endpoint, set[1].Addr(), harness.RedisStoreAt(endpoint.Addr(), harness.DefaultTimeout, settings...)}
}

// startEndpointSetWithPassword is like startEndpointSet, but only a password admits the proxy.
func startEndpointSetWithPassword(t *testing.T) *endpointSet {
	t.Helper()
	e := startEndpointSet(t, 1, "username: app, password: password-of-redis")
	for _, s := range e.replicaSet {
		s.Do("acl", "setuser", "app", "on", ">password-of-redis", "~*", "+@all")
		s.Do("acl", "setuser", "default", "-info")
	}
	return e
}

// startEndpointSetWithTLS is like startEndpointSet, but the proxy and the replica use TLS.
func startEndpointSetWithTLS(t *testing.T) *endpointSet {
	t.Helper()
	ca := harness.NewCA(t)
	cert, key := ca.Issue("redis", "redis")
	start := func(port int, args ...string) *testenv.RedisServer {
		return testenv.StartRedis(t, append(args, "--tls-port", strconv.Itoa(port), "--tls-replication", "yes",
			"--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", ca.File, "--tls-auth-clients", "no")...)
	}
	ports := []int{testenv.FreePort(), testenv.FreePort()}
	set := replicaSet{start(ports[0]), start(ports[1], "--replicaof", "127.0.0.1", strconv.Itoa(ports[0]))}
	set.awaitSync(t, set[0])
	set.awaitUptime(t)

	endpoint := testenv.StartShim(t, harness.LocalAddr(ports[0]))
	store := harness.RedisStoreAt(endpoint.Addr(), harness.DefaultTimeout, fmt.Sprintf("tls: {ca_file: %q}", ca.File))
	return &endpointSet{set, endpoint, harness.LocalAddr(ports[1]), store}
}

// awaitUptime waits until the servers' uptime, which is rounded, can't be mistaken for a restart.
func (set replicaSet) awaitUptime(t *testing.T) {
	t.Helper()
	harness.Eventually(t, "the servers to have run for a while", func() bool {
		return infoNumber(t, set[len(set)-1], "server", "uptime_in_seconds") >= 3
	})
}

// infoNumber returns a numeric field from a section of INFO.
func infoNumber(t *testing.T, s *testenv.RedisServer, section, name string) int {
	t.Helper()
	_, rest, _ := strings.Cut(s.Do("info", section).(string), "\n"+name+":")
	value, _, _ := strings.Cut(rest, "\r")
	n, err := strconv.Atoi(value)
	if err != nil {
		t.Fatalf("read %s: %v", name, err)
	}
	return n
}

// promote makes the second server a master. The first goes on accepting writes.
func (e *endpointSet) promote() { e.replicaSet[1].Do("replicaof", "no", "one") }

// move points the endpoint at the second server. Open connections stay with the first.
func (e *endpointSet) move() { e.endpoint.Redirect(e.next) }

// finish removes the former master, with all keys that only it has.
func (e *endpointSet) finish(t *testing.T, s *shop) {
	t.Helper()
	e.replicaSet[0].Kill()
	e.replicaSet[1:].follow(t, e.replicaSet[1])
	for _, p := range s.instances {
		p.AwaitStore()
	}
}

// lateMove is longer than the proxy waits for a replica that is merely missing.
const lateMove = 4500 * time.Millisecond

func TestEndpointMovesLate(t *testing.T) {
	t.Parallel()
	withReplicas := func(n int) func(*testing.T) *endpointSet {
		return func(t *testing.T) *endpointSet { return startEndpointSet(t, n) }
	}
	for name, tt := range map[string]struct {
		start     func(*testing.T) *endpointSet
		instances int
	}{
		"one replica":     {withReplicas(1), 1},
		"two replicas":    {withReplicas(2), 1},
		"password":        {startEndpointSetWithPassword, 1},
		"TLS":             {startEndpointSetWithTLS, 1},
		"three instances": {withReplicas(1), 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := tt.start(t)
			s := startShop(t, e.store, tt.instances, harness.PaymentsRoute)
			s.payDuring(t, func() {
				e.promote()
				time.Sleep(lateMove)
				e.move()
				awaitPayments(t, s.up)
			})
			e.finish(t, s)
			s.wantEachPaymentOnce(t)
		})
	}
}

// The periodic check has long stopped listing the replica when the first payment arrives.
func TestEndpointMovesLateForIdleInstance(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.pay(0)
	e.promote()
	time.Sleep(7 * time.Second)
	defer time.AfterFunc(2*time.Second, e.move).Stop()
	s.payDuring(t, func() {})
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// A route that fails open forwards its requests anyway, so it must keep their claims. Their records
// then reach the new master.
func TestRouteThatFailsOpenStaysGuardedUntilEndpointMoves(t *testing.T) {
	t.Parallel()
	for name, targets := range map[string][]string{
		"alone":                            {"/pay"},
		"beside a route that fails closed": {"/pay", "/closed"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startEndpointSet(t, 1)
			s := startShop(t, e.store, 1, `
  - {name: payments, path: /pay, on_store_failure: pass-through}
  - {name: closed, path: /closed}`)
			s.targets = targets
			s.payDuring(t, func() {
				e.promote()
				time.Sleep(2 * lateMove) // a claim and its record both wait in vain
				e.move()
				awaitPayments(t, s.up)
			})
			e.finish(t, s)
			s.wantEachPaymentOnce(t)
		})
	}
}

// The records' deadlines are 20 ms apart, and span the switch, so that some fall on it.
func TestRecordsReachNewMasterWhateverTheirDeadline(t *testing.T) {
	t.Parallel()
	const payments, spacing = 100, 20 * time.Millisecond
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	gate := harness.NewGate(t)
	s.up.SetHandler(harness.Gated(gate, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		time.Sleep(time.Duration(r.Seq) * spacing)
		harness.Created(w, r)
	}))
	var clients sync.WaitGroup
	for range payments {
		clients.Go(func() { s.pay(0) })
		gate.AwaitArrival(t)
	}

	e.promote()
	gate.Open()
	time.Sleep(4 * time.Second)
	e.move()
	clients.Wait()
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// A rolling update promotes a replica as soon as it is back, before the periodic check lists it.
func TestEndpointMovesLateInRollingUpdate(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	master, replica := e.replicaSet[0], e.replicaSet[1]
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		replica.Do("replicaof", "127.0.0.1", testenv.FreePort()) // unlike a restart, this keeps its uptime
		s.awaitReplicasBehind(t, 1)
		awaitPayments(t, s.up)
		awaitCheck(t, master)
		e.follow(t, master)
		s.awaitReplicasBehind(t, 0)
		awaitPayments(t, s.up)

		e.promote()
		time.Sleep(lateMove)
		e.move()
		awaitPayments(t, s.up)
	})
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// After the proxy has found the new master, one more connection reaches the former one, as if a
// second DNS server or Sentinel were late. Claims on that connection would run twice, and records
// and releases would leave their keys blocked on the new master.
func TestEndpointLeadsBackToFormerMaster(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	stale := testenv.StartShim(t, e.replicaSet[0].Addr())
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		e.promote()
		e.move()
		s.awaitReplicasBehind(t, 1)
		awaitPayments(t, s.up)

		e.endpoint.Redirect(stale.Addr())
		e.replicaSet[1].Do("client", "kill", "type", "normal")
		harness.Eventually(t, "a connection to the former master", func() bool { return stale.Accepted() > 0 })
		e.move()
		awaitPayments(t, s.up)
	})
	e.finish(t, s)
	s.wantEachPaymentOnce(t)
}

// The store rolls back a claim whose master turns out to be unsafe. The replica gets the claim, and
// is promoted without the rollback.
func TestRollbackReachesNewMaster(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	link := testenv.NewShim(master.Addr())
	var armed atomic.Bool
	link.OnReply = func(data []byte) bool { return !armed.Load() || !rolledBack.Match(data) }
	if err := link.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(link.Close)
	set := replicaSet{master, harness.StartRedisReplicaOf(t, link.Addr())}
	set.awaitSync(t, master)
	set.awaitUptime(t)
	endpoint := testenv.StartShim(t, master.Addr())
	e := &endpointSet{set, endpoint, set[1].Addr(), harness.RedisStoreAt(endpoint.Addr(), harness.DefaultTimeout)}
	s := startShop(t, e.store, 1, harness.PaymentsRoute)

	armed.Store(true)
	master.Do("config", "set", "maxmemory-policy", "allkeys-lru")
	endpoint.Cut() // a claim on a new connection is followed by a check
	payment := harness.Request{Key: harness.NewKey()}
	s.instances[0].Send(t, payment).WantRejected(t, 503, "store_unavailable")
	e.promote()
	e.move()
	e.finish(t, s)

	s.instances[0].SendUntilFinal(t, payment).WantFresh(t, 201)
	s.up.WantExecutions(t, 1)
}

// rolledBack matches the removal of an operation's entry in the replication stream.
var rolledBack = regexp.MustCompile(`DEL\r\n\$\d+\r\n[^.\s]+\r\n`)

// A replica that is lost without a promotion delays payments once, and gets none rejected.
func TestLostReplicaIsNoSuccessor(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*testenv.RedisServer){
		"killed": (*testenv.RedisServer).Kill,
		"frozen": (*testenv.RedisServer).Pause,
		// It reports the same replication IDs as a promoted replica.
		"restarted from its snapshot as a master": func(replica *testenv.RedisServer) {
			replica.Do("save")
			replica.Restart("--replicaof", "no", "one")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startEndpointSet(t, 1)
			s := startShop(t, e.store, 1, harness.PaymentsRoute)
			s.payDuring(t, func() {
				lose(e.replicaSet[1])
				s.awaitReplicasBehind(t, 1)
			})
			s.wantNo503(t)
			s.instances[0].AwaitMetrics(t, map[string]float64{`store_failures_total{op="claim"}`: 0})
			s.wantEachPaymentOnce(t)
		})
	}
}

func TestHealthyReplicaGetsNoConnection(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	listed := testenv.StartShim(t, replica.Addr())
	replica.Do("config", "set", "replica-announce-port", testenv.Port(listed.Addr()))
	master.Do("client", "kill", "type", "replica") // the replica announces its port when it connects
	replicaSet{master, replica}.awaitSync(t, master)
	s := startShop(t, harness.RedisStoreAt(master.Addr(), harness.DefaultTimeout), 1, harness.PaymentsRoute)

	// A busy machine can delay the replica, which the proxy then rightly asks.
	// The idle time includes a whole interval of the census, and so a check of the store.
	harness.Eventually(t, "payments and an idle time that open no connection to the replica", func() bool {
		const census = "idemproxy_unresolved_scan_timestamp_seconds"
		before := listed.Accepted()
		s.payDuring(t, func() {})
		for range 2 {
			last := s.instances[0].Metric(t, census)
			harness.Eventually(t, "a census", func() bool { return s.instances[0].Metric(t, census) > last+1 })
		}
		return listed.Accepted() == before
	})
	before := listed.Accepted()
	replica.Pause()
	s.pay(0)
	harness.Eventually(t, "a connection to the frozen replica", func() bool { return listed.Accepted() > before })
	s.wantEachPaymentOnce(t)
}

// A detached replica looks promoted, so new keys are rejected for a while, and stay free.
func TestDetachedReplicaIsGivenUp(t *testing.T) {
	t.Parallel()
	e := startEndpointSet(t, 1)
	s := startShop(t, e.store, 1, harness.PaymentsRoute)
	s.payDuring(t, func() {
		e.promote()
		s.instances[0].AwaitLog(t, "the replica at "+e.next+" has been promoted")
		s.awaitReplicasBehind(t, 1)
	})
	s.wantEachPaymentOnce(t)
	if stats := e.replicaSet[1].Do("info", "commandstats").(string); strings.Contains(stats, "cmdstat_eval") {
		t.Errorf("the proxy has sent scripts to the detached replica:\n%s", stats)
	}
}

// A client's second request reaches an instance that has found the new master, and its third
// reaches one that is still connected to the old master.
func TestRedirectsAcrossFailover(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplicaOf(t, master.Addr())
	replicaSet{master, replica}.awaitSync(t, master)
	endpoint := testenv.StartShim(t, master.Addr())
	store := harness.RedisStoreAt(endpoint.Addr(), harness.DefaultTimeout)
	const routes = `  - {name: payments, path: "/{step}"}`
	up, late := harness.StartWithUpstream(t, store, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		next, redirects := map[string]string{"/first": "/second", "/second": "/third"}[r.Target]
		if !redirects {
			harness.Created(w, r)
			return
		}
		w.Header().Set("Location", next)
		w.WriteHeader(http.StatusTemporaryRedirect)
	}, routes)
	key := harness.NewKey()
	late.SendAndReplay(t, harness.Request{Target: "/first", Key: key}, 307)
	replicaSet{master, replica}.awaitSync(t, master)

	replica.Do("replicaof", "no", "one")
	early := harness.Start(t, harness.Config{
		Store: store.Via(replica.Addr(), harness.DefaultTimeout), UpstreamURL: up.URL, Routes: routes,
	})
	early.SendUntilFinal(t, harness.Request{Target: "/second", Key: key}).WantFresh(t, 307)
	endpoint.Redirect(replica.Addr())
	late.SendUntilFinal(t, harness.Request{Target: "/third", Key: key}).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}
