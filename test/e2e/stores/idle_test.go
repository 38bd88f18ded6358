package stores

import (
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This test doesn't run beside others. Their load would make the instance's periodic jobs overlap,
// so that they really need a second connection.
func TestSpareConnectionsAreClosed(t *testing.T) {
	server := testenv.StartPostgres(t)
	connections := func() int64 {
		return server.Query("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()")
	}
	_, p := harness.StartWithUpstream(t, harness.PostgresStoreOn(server, harness.StoreTimeout), harness.Created, harness.PaymentsRoute)
	slowDownInserts(server)
	harness.Eventually(t, "a burst has opened connections", func() bool {
		sendBurst(t, p)
		return connections() >= 4
	})
	server.Exec("DROP FUNCTION slow CASCADE")
	if !testenv.Poll(90*time.Second, func() bool { return p.Probe("/readyz") == 200 && connections() == 1 }) {
		t.Errorf("the idle instance has %d connections, want 1", connections())
	}
}

// The running instance has a connection, on which its probe can pass. The new instance gets none.
func TestConnectionLimitIsReported(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	server.Exec("CREATE ROLE sidecar LOGIN")
	server.Exec("GRANT CREATE ON DATABASE postgres TO sidecar")
	s := harness.PostgresStoreOn(server, harness.StoreTimeout)
	s.YAML = strings.Replace(s.YAML, "postgres@", "sidecar@", 1)
	up, running := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	slowDownInserts(server)
	server.Exec("ALTER ROLE sidecar CONNECTION LIMIT 0")
	added := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	for _, p := range []*harness.Proxy{running, added} {
		harness.Eventually(t, "/readyz names the connection limit", func() bool {
			sendBurst(t, running)
			res, err := harness.RoundTrip(p.AdminAddr, harness.Request{Method: "GET", Target: "/readyz"})
			return err == nil && strings.Contains(string(res.Body), "the store has reached its connection limit")
		})
		p.AwaitLog(t, "store connection limit reached")
	}
	for _, pending := range sendConcurrently(running, newPayments(20)) {
		pending.Wait(t).WantFresh(t, 201)
	}
	running.AwaitMetrics(t, map[string]float64{`store_failures_total{op="claim"}`: 0, `store_failures_total{op="complete"}`: 0})
}

// slowDownInserts makes claims overlap, so that they need several connections.
func slowDownInserts(server *testenv.PostgresServer) {
	server.Exec("CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.02); RETURN NEW; END'")
	server.Exec("CREATE TRIGGER slow BEFORE INSERT ON idemproxy.idempotency_keys FOR EACH ROW EXECUTE FUNCTION slow()")
}

func sendBurst(t *testing.T, p *harness.Proxy) {
	t.Helper()
	for _, pending := range sendConcurrently(p, newPayments(20)) {
		pending.Wait(t)
	}
}

// Each probe ends with a deletion, and an idle instance deletes nothing else. Five writes of the
// marker and the census span at least one periodic store check, and many readiness checks.
func TestIdleInstanceDoesNotWriteProbes(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t)
	_, p := harness.StartWithUpstream(t, harness.RedisStoreAt(nodes[0].Addr(), harness.StoreTimeout), harness.Created, harness.PaymentsRoute)
	deletions := func() (stats string) {
		for _, node := range nodes {
			stats += node.Client().InfoMap(t.Context(), "commandstats").Item("Commandstats", "cmdstat_del") + "\n"
		}
		return stats
	}
	const sharedWrites = `idemproxy_store_duration_seconds_count{op="shared"}`
	var latest string
	var since float64
	harness.Eventually(t, "five shared writes without a probe", func() bool {
		p.AwaitReady()
		writes := p.Metrics(t)[sharedWrites]
		if now := deletions(); now != latest {
			latest, since = now, writes
		}
		return writes >= since+5
	})
	if strings.Count(latest, "usec_per_call") != len(nodes) {
		t.Errorf("want a probe on each master at startup, got these statistics for DEL:\n%s", latest)
	}
}
