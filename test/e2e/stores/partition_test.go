package stores

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests partitions between a master and its Sentinels, and events that look like them.
//
// Tests with a deployment don't run beside others, because all of its traffic passes through relays
// in this process. If those add 100 ms, the replicas are behind before the partition begins.

const cutOffMessage = "has lost contact with a replica and with most Sentinels"

// startShop starts a shop, and waits until its instance has queried the Sentinels.
func (d *deployment) startShop(store harness.Store) *shop {
	d.t.Helper()
	s := startShop(d.t, store, 1, harness.PaymentsRoute)
	s.pay(0)
	d.awaitInquiries()
	s.awaitReplicasBehind(d.t, 0)
	return s
}

// awaitInquiries waits until the proxy has queried each reachable Sentinel, because it has no
// protection from a partition before then. Each query uses a new connection. go-redis also connects
// when it looks up the master, so this function waits for several connections.
func (d *deployment) awaitInquiries() {
	d.t.Helper()
	if d.forbidsQueries {
		return
	}
	for _, w := range d.monitors {
		w.visits.Store(0)
	}
	for _, w := range d.monitors {
		harness.Eventually(d.t, "queries of a Sentinel", func() bool { return w.visits.Load() >= 3 || !d.reaches(w) })
	}
}

// payThrough makes some payments while disrupt runs, and then waits until they have ended.
//
// Unlike payDuring, it sends no traffic beforehand. On a busy machine, the relays would then make
// the replicas lag, and the partition would happen in two steps.
func (s *shop) payThrough(disrupt func()) {
	var clients sync.WaitGroup
	defer clients.Wait()
	for range harness.TrafficClients {
		clients.Go(func() { s.pay(0) })
	}
	disrupt()
}

// awaitVerdict waits until the instance has given up a replica, and has then either found its
// master cut off, or executed the given number of payments.
func (s *shop) awaitVerdict(t *testing.T, executions int) {
	t.Helper()
	p := s.instances[0]
	p.AwaitMetricAtLeast(t, "store_replicas_behind", 1)
	harness.Eventually(t, "payments to be rejected or executed", func() bool {
		return strings.Contains(p.Log.String(), cutOffMessage) || len(s.up.Requests()) >= executions
	})
}

// The master keeps the first Sentinel, and the others replace it.
func TestPartitionRepeatsNothing(t *testing.T) {
	allSentinels := func(d *deployment) harness.Store { return d.store() }
	withProxy := func(d *deployment) { d.separate(d.servers[0].host, d.monitors[0].host, clientHost) }
	for name, tt := range map[string]struct {
		topology
		store func(*deployment) harness.Store
		cut   func(*deployment)
	}{
		"one replica":  {topology{replicas: 1, sentinels: 3}, allSentinels, withProxy},
		"two replicas": {topology{replicas: 2, sentinels: 3}, allSentinels, withProxy},
		"TLS":          {topology{replicas: 1, sentinels: 3, tls: true}, allSentinels, withProxy},
		"own login":    {topology{replicas: 1, sentinels: 3, sentinelLogin: true}, allSentinels, withProxy},
		"one address": {
			topology{replicas: 1, sentinels: 3},
			func(d *deployment) harness.Store { return d.store(d.monitors[0].public) }, withProxy,
		},
		"a Service": {
			topology{replicas: 1, sentinels: 3},
			func(d *deployment) harness.Store { return d.store(d.listen(d.monitors...)) }, withProxy,
		},
		"the proxy reaches both sides": {topology{replicas: 2, sentinels: 3}, allSentinels, func(d *deployment) {
			d.spareClients()
			d.separate(d.servers[0].host, d.monitors[0].host)
		}},
		"one replica stays with the master": {topology{replicas: 2, sentinels: 3}, allSentinels, func(d *deployment) {
			d.separate(d.servers[0].host, d.servers[1].host, d.monitors[0].host, clientHost)
		}},
		// Without a Sentinel, the proxy can't open a connection, and WAIT can occupy all open ones.
		"no Sentinel stays with the master": {topology{replicas: 1, sentinels: 3}, allSentinels, func(d *deployment) {
			d.separate(d.servers[0].host, clientHost)
		}},
		"the master's Sentinel has just been reset": {topology{replicas: 1, sentinels: 3}, allSentinels, func(d *deployment) {
			withProxy(d)
			d.monitors[0].Do("sentinel", "reset", "m")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startDeployment(t, tt.topology)
			s := d.startShop(tt.store(d))
			tt.cut(d)
			s.payThrough(func() {
				s.awaitVerdict(t, 1+harness.TrafficClients)
				d.failOver()
				d.separate()
			})
			d.follow()
			s.wantEachPaymentOnce(t)
		})
	}
}

// One payment ends during the partition, and the next arrives after the instance has given up its
// replica. Without a Sentinel on its side, the instance can't add to its few connections.
func TestPartitionOfQuietInstance(t *testing.T) {
	for name, sentinels := range map[string]int{"with a Sentinel": 1, "without a Sentinel": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startDeployment(t, topology{replicas: 1, sentinels: 3})
			s := d.startShop(d.store())
			gate := harness.NewGate(t)
			s.up.SetHandler(harness.Gated(gate, harness.Created))
			running, late := harness.Request{Key: harness.NewKey()}, harness.Request{Key: harness.NewKey()}
			pending := s.instances[0].SendAsync(running)
			gate.AwaitArrival(t)

			d.separate(append(hostsOf(d.monitors[:sentinels]...), d.servers[0].host, clientHost)...)
			s.awaitReplicasBehind(t, 1)
			gate.Open()
			pending.Wait(t).WantFresh(t, 201)
			s.instances[0].Send(t, late).WantRejected(t, 503, "store_unavailable")

			d.failOver()
			d.separate()
			d.follow()
			s.payments = append(s.payments, running, late)
			s.wantEachPaymentOnce(t)
		})
	}
}

func TestLostReplicasRejectNothing(t *testing.T) {
	freeze := func(d *deployment) {
		for _, n := range d.servers[1:] {
			n.Pause()
		}
	}
	// loseWith makes the replicas and the last Sentinels vanish, without closing a connection.
	loseWith := func(sentinels int) func(*deployment) {
		return func(d *deployment) {
			d.separate(append(hostsOf(d.servers[1:]...), hostsOf(d.monitors[len(d.monitors)-sentinels:]...)...)...)
		}
	}
	usual := topology{replicas: 2, sentinels: 3}
	for name, tt := range map[string]struct {
		topology
		prepare, disrupt func(*deployment)
	}{
		"scaling down": {topology: usual, disrupt: func(d *deployment) {
			for i := 1; i < 3; i++ {
				d.monitors[i].Stop()
				d.servers[i].Stop()
			}
		}},
		"resynchronization": {topology: topology{replicas: 1, sentinels: 3}, disrupt: func(d *deployment) {
			d.servers[0].Do("config", "set", "repl-diskless-sync", "yes")
			d.servers[0].Do("config", "set", "repl-diskless-sync-delay", 600)
			d.servers[1].Stop()
			_ = os.Remove(filepath.Join(d.servers[1].Dir(), "dump.rdb")) // it would allow a partial one
			d.servers[1].Restart()
		}},
		"the replicas freeze":   {topology: usual, disrupt: freeze},
		"their node dies":       {topology: usual, disrupt: loseWith(1)},
		"one of two sites dies": {topology: topology{replicas: 2, sentinels: 4}, disrupt: loseWith(2)},
		"stale Sentinels":       {usual, (*deployment).replaceSentinels, loseWith(1)},
		// The proxy must still reach it, because a new connection to the master needs a Sentinel.
		"a single Sentinel": {topology{replicas: 1, sentinels: 1}, (*deployment).spareClients, loseWith(1)},
		"no Sentinel":       {topology: topology{replicas: 2}, disrupt: freeze},
		"Sentinels that never answered": {
			usual, func(d *deployment) { d.separate(hostsOf(d.monitors[1:]...)...) }, loseWith(2),
		},
		"Sentinels that forbid the commands": {
			topology{replicas: 2, sentinels: 3, sentinelLogin: true}, (*deployment).forbidQueries, loseWith(2),
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startDeployment(t, tt.topology)
			if tt.prepare != nil {
				tt.prepare(d)
			}
			// If the Sentinel in use dies, a payment that needs a new connection can time out. The
			// first one survives, and lists the others.
			var addresses []string
			if tt.sentinels > 0 {
				addresses = append(addresses, d.monitors[0].public)
			}
			s := d.startShop(d.store(addresses...))
			tt.disrupt(d)
			s.payThrough(func() { s.awaitReplicasBehind(t, float64(tt.replicas)) })
			s.pay(0)
			s.wantEachPaymentOnce(t)
			s.wantNo503(t)
		})
	}
}

// The master lists a replica as online while it loads its snapshot, although it is silent.
func TestLostReplicaThatFallsSilentDelaysNothing(t *testing.T) {
	d := startDeployment(t, topology{replicas: 1, sentinels: 3})
	s := d.startShop(d.store())
	p := s.instances[0]
	d.servers[0].Do("acl", "setuser", "default", "-wait") // leaves the replica behind, but not silent
	s.payThrough(func() { s.awaitReplicasBehind(t, 1) })
	d.servers[1].Pause()
	d.servers[0].Do("acl", "setuser", "default", "+wait")

	harness.Eventually(t, "a long silence", func() bool {
		s.pay(0)
		return longLag.MatchString(d.servers[0].Do("info", "replication").(string))
	})
	if strings.Contains(p.Log.String(), cutOffMessage) {
		t.Error("the instance took its master to be cut off")
	}
	s.wantEachPaymentOnce(t)
}

// longLag matches a replica whose silence has lasted through two periodic checks.
var longLag = regexp.MustCompile(`lag=(1[2-9]|[2-9]\d)`)

// Each pod has a Redis server and a Sentinel, and the master's pod fails over before it stops.
func TestRollingRestartRejectsNothing(t *testing.T) {
	d := startDeployment(t, topology{replicas: 2, sentinels: 3})
	s := d.startShop(d.store())
	restart := func(server, sentinel *node) {
		sentinel.Stop()
		server.Stop()
		s.payThrough(func() { s.awaitReplicasBehind(t, 1) })
		sentinel.Restart()
		server.Restart()
		d.follow()
		s.awaitReplicasBehind(t, 0)
	}

	master := d.servers[0]
	restart(d.servers[2], d.monitors[2])
	restart(d.servers[1], d.monitors[1])
	s.payThrough(d.failOver)
	d.follow()
	s.payThrough(func() { s.awaitReplicasBehind(t, 0) })
	restart(master, d.monitors[0])
	s.wantEachPaymentOnce(t)
	s.wantNo503(t)
}

// The replica and two Sentinels are down for good, which looks like a partition.
func TestPartitionRejectsOnlyNewKeys(t *testing.T) {
	d := startDeployment(t, topology{replicas: 1, sentinels: 3})
	master := d.servers[0]
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: d.store(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute + `
  - {name: open, path: /open, on_store_failure: pass-through}
  - {name: trial, path: /trial, mode: observe}`})
	completed := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, completed).WantFresh(t, 201)
	gate := harness.NewGate(t)
	up.SetHandler(harness.Gated(gate, harness.Created))
	running := harness.Request{Key: harness.NewKey()}
	pending := p.SendAsync(running)
	gate.AwaitArrival(t)
	d.awaitInquiries()

	d.separate(d.servers[1].host, d.monitors[1].host, d.monitors[2].host)
	p.AwaitLog(t, "store unavailable", cutOffMessage, "SENTINEL RESET")
	awaitReplicasBehind(t, p.Proxy, 1)
	if status := string(p.Call(t, "GET", "/api/status", "").Body); !strings.Contains(status, cutOffMessage) {
		t.Errorf("the status lacks the cause:\n%s", status)
	}

	// A rejected key is never written, so it leaves no rollback that would add to the load.
	rejected := newPayments(50)
	writes := master.calls("set")
	wantUnavailable(t, sendConcurrently(p.Proxy, rejected))
	if n := master.calls("set") - writes; n > len(rejected)/2 {
		t.Errorf("Redis ran SET %d times for %d rejected keys", n, len(rejected))
	}

	gate.Open()
	response := pending.Wait(t).WantFresh(t, 201)
	p.Send(t, running).WantReplayOf(t, response)
	p.Send(t, completed).WantReplayOf(t, first)
	p.SendAndReplay(t, harness.Request{Target: "/open", Key: harness.NewKey()}, 201)
	p.Send(t, harness.Request{Target: "/trial", Key: harness.NewKey()}).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{`unrecorded_responses{route="open"}`: 0})
	up.WantExecutions(t, 4)

	harness.Eventually(t, "a reset to end the rejections", func() bool {
		d.monitors[0].Do("sentinel", "reset", "m")
		return testenv.Poll(harness.Timeout/4, func() bool { return p.Send(t, rejected[0]).Status == 201 })
	})
	p.AwaitStore()
	p.AwaitMetrics(t, map[string]float64{`unrecorded_responses{route="payments"}`: 0})
	up.WantExecutions(t, 5)
}

func TestPartitionWeaknessIsReported(t *testing.T) {
	const warning = "Redis forgets keys in a partition"
	for name, tt := range map[string]struct {
		sentinels int
		prepare   func(*deployment)
		want      string
	}{
		"none":            {3, func(*deployment) {}, ""},
		"single Sentinel": {1, func(*deployment) {}, "it has only one Sentinel"},
		"ACL":             {3, (*deployment).forbidQueries, "fewer than half of its Sentinels can be queried"},
		"low quorum":      {3, func(d *deployment) { d.monitors[2].Do("sentinel", "set", "m", "quorum", 1) }, "quorum is below a majority"},
		"hidden replicas": {3, func(d *deployment) {
			addUserWithoutInfo(d.set()...)
			d.settings = append(d.settings, withoutInfo)
		}, "INFO hides its replicas"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startDeployment(t, topology{replicas: 1, sentinels: tt.sentinels, sentinelLogin: true})
			tt.prepare(d)
			_, output := runStoreCheck(t, d.store())
			if strings.Contains(output, warning) != (tt.want != "") || !strings.Contains(output, tt.want) {
				t.Errorf("want the weakness %q in the output:\n%s", tt.want, output)
			}
			if tt.want != "" {
				startShop(t, d.store(), 1, harness.PaymentsRoute).instances[0].AwaitLog(t, warning, tt.want, "set wait_replicas")
			}
		})
	}
}

// The master crashes while its replica lags, after the claim's deadline has passed.
func TestDeadlineAcceptsNoUnconfirmedKey(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	link := testenv.StartShim(t, master.Addr())
	replica := harness.StartRedisReplicaOf(t, link.Addr())
	replicaSet{master, replica}.awaitSync(t, master)
	endpoint := testenv.StartShim(t, master.Addr())
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(endpoint.Addr(), harness.DefaultTimeout), harness.Created,
		`  - {name: payments, path: /pay, lease: 2s}`)

	link.Pause()
	payment := harness.Request{Key: harness.NewKey()}
	pending := p.SendAsync(payment)
	harness.Eventually(t, "the deadline", func() bool {
		return len(up.Requests()) > 0 || p.Metric(t, `idemproxy_store_failures_total{op="claim"}`) > 0
	})
	master.Kill()
	replica.Do("replicaof", "no", "one")
	endpoint.Redirect(replica.Addr())
	pending.Wait(t)

	if res := p.SendUntilFinal(t, payment); res.Status != 201 {
		t.Errorf("want the retry to succeed, got:\n%s", res)
	}
	up.WantExecutions(t, 1)
}
