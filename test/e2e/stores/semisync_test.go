package stores

import (
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func awaitReplicasBehind(t *testing.T, p *harness.Proxy, want float64) {
	t.Helper()
	p.AwaitMetrics(t, map[string]float64{"store_replicas_behind": want})
}

// A replica that doesn't keep up delays payments once. The proxy reports that it continues without
// the replica, and waits for it again when it is back.
func TestMissingReplicaRejectsNothing(t *testing.T) {
	t.Parallel()
	type servers struct {
		master, replica *testenv.RedisServer
		link            *testenv.Shim
	}
	for name, tt := range map[string]struct {
		routes        string
		begin, repair func(servers)
	}{
		"dead":    {harness.PaymentsRoute, func(s servers) { s.replica.Kill() }, func(s servers) { s.replica.Restart() }},
		"hung":    {harness.PaymentsRoute, func(s servers) { s.replica.Pause() }, func(s servers) { s.replica.Resume() }},
		"distant": {harness.PaymentsRoute, func(s servers) { s.link.DelayReplies(300 * time.Millisecond) }, func(s servers) { s.link.DelayReplies(0) }},
		"WAIT is forbidden": {
			harness.PaymentsRoute,
			func(s servers) { s.master.Do("acl", "setuser", "default", "-wait") },
			func(s servers) { s.master.Do("acl", "setuser", "default", "+wait") },
		},
		"dead, with a short lease": {
			`  - {name: payments, path: /pay, lease: 2s}`,
			func(s servers) { s.replica.Kill() }, func(s servers) { s.replica.Restart() },
		},
		"dead, on a route that fails open": {
			`  - {name: payments, path: /pay, on_store_failure: pass-through}`,
			func(s servers) { s.replica.Kill() }, func(s servers) { s.replica.Restart() },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := servers{master: testenv.StartRedis(t)}
			s.link = testenv.StartShim(t, s.master.Addr())
			s.replica = harness.StartRedisReplicaOf(t, s.link.Addr())
			replicaSet{s.master, s.replica}.awaitSync(t, s.master)
			up := harness.NewUpstream(t, harness.Created)
			p := harness.StartWithControl(t, harness.Config{
				Store: harness.RedisStoreAt(s.master.Addr(), harness.DefaultTimeout), UpstreamURL: up.URL, Routes: tt.routes,
			})
			isReported := func() bool {
				return strings.Contains(string(p.Call(t, "GET", "/api/status", "").Body), `"replica_behind"`)
			}

			failed := harness.PayDuring(t, p.Addr, up, func() {
				tt.begin(s)
				awaitReplicasBehind(t, p.Proxy, 1)
				harness.Eventually(t, "the health condition", isReported)
				p.AwaitLog(t, `"level":"warn"`, "running without a store replica")
				awaitPayments(t, up)

				tt.repair(s)
				awaitReplicasBehind(t, p.Proxy, 0)
				harness.Eventually(t, "the health condition to end", func() bool { return !isReported() })
			})
			if failed > 0 {
				t.Errorf("%d payments failed, want none", failed)
			}
			wantReplays(t, p.Proxy, up)
		})
	}
}

// redis-cli --rdb and migration tools connect as a replica, but never acknowledge a write.
func TestBackupToolRejectsNothing(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(master.Addr(), harness.DefaultTimeout), harness.Created, harness.PaymentsRoute)
	failed := harness.PayDuring(t, p.Addr, up, func() {
		backup, err := net.Dial("tcp", master.Addr())
		if err != nil {
			t.Fatal(err)
		}
		defer backup.Close()
		_, _ = io.WriteString(backup, "SYNC\r\n")
		go func() { _, _ = io.Copy(io.Discard, backup) }()
		awaitReplicasBehind(t, p, 1)
		awaitPayments(t, up)
	})
	if failed > 0 {
		t.Errorf("%d payments failed, want none", failed)
	}
	p.AwaitMetrics(t, map[string]float64{`store_failures_total{op="claim"}`: 0})
	wantReplays(t, p, up)
}

func TestNoWaitWithoutReplicaOrWithZero(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		replicas int
		settings []string
	}{
		"no replica":       {},
		"wait_replicas: 0": {1, []string{"wait_replicas: 0"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			master := startReplicaSet(t, tt.replicas)[0]
			_, p := harness.StartWithUpstream(t, harness.RedisStoreAt(master.Addr(), harness.StoreTimeout, tt.settings...), harness.Created, harness.PaymentsRoute)
			for _, r := range newPayments(10) {
				p.SendAndReplay(t, r, 201)
			}
			if stats := master.Client().Info(t.Context(), "commandstats").Val(); strings.Contains(stats, "cmdstat_wait") {
				t.Errorf("Redis received WAIT:\n%s", stats)
			}
			awaitReplicasBehind(t, p, 0)
		})
	}
}

// A record keeps its memory while it waits for the replica. A small container must still have room
// for many records of a moderate size, or a distant replica would limit their rate.
func TestLargeResponsesWaitForReplicaTogether(t *testing.T) {
	t.Parallel()
	const size = 100_000
	master := testenv.StartRedis(t)
	link := testenv.StartShim(t, master.Addr())
	replicaSet{master, harness.StartRedisReplicaOf(t, link.Addr())}.awaitSync(t, master)
	gate := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(gate, harness.Text(201, string(harness.RandomBody(1, size)))))
	s := harness.RedisStoreAt(master.Addr(), harness.StoreTimeout)
	p := harness.Start(t, harness.Config{
		Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		Env: []string{"GOMEMLIMIT=96MiB"}, // as in a container of 128 MiB
	})

	payments := newPayments(16)
	pending := sendConcurrently(p, payments)
	harness.Eventually(t, "all payments to run", func() bool { return len(up.Requests()) == len(payments) })
	link.Pause()
	gate.Open()
	harness.Eventually(t, "the master to have every record", func() bool {
		keys := master.Client().Keys(t.Context(), s.Prefix+"[^.]*").Val()
		return !slices.ContainsFunc(keys, func(key string) bool { return master.Do("strlen", key).(int64) < size })
	})
	link.Resume()

	for i, d := range pending {
		first := d.Wait(t).WantFresh(t, 201)
		p.SendUntilFinal(t, payments[i]).WantReplayOf(t, first)
	}
	up.WantExecutions(t, len(payments))
	if n := strings.Count(p.Log.String(), "too many large responses"); n > 0 {
		t.Errorf("%d records gave up waiting for the others, want none", n)
	}
}
