package stores

import (
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

const (
	dataLosses = "store_data_loss_total"
	mismatches = "key_settings_mismatches"
)

// awaitMarkerWrites waits until p has written its marker again. Other background tasks write at
// most three times in the marker's interval.
func awaitMarkerWrites(t *testing.T, p *harness.Proxy) {
	t.Helper()
	const writes = `store_duration_seconds_count{op="shared"}`
	p.AwaitMetricAtLeast(t, writes, p.Metric(t, "idemproxy_"+writes)+4)
}

// testDataLoss takes a snapshot, records a response, and loses it. Both running instances must
// report the loss, although a new instance uses the store before one of them does.
func testDataLoss(t *testing.T, s harness.Store, snapshot, lose func()) {
	up := harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	first, second := harness.Start(t, cfg), harness.Start(t, cfg)
	awaitMarkerWrites(t, second)
	snapshot()
	req := harness.Request{Key: harness.NewKey()}
	first.SendAndReplay(t, req, 201)
	awaitMarkerWrites(t, first)
	awaitMarkerWrites(t, second)

	resume := second.Suspend()
	lose()
	newcomer := harness.Start(t, cfg)
	first.AwaitLog(t, "store lost data")
	resume()
	second.AwaitLog(t, "store lost data")

	first.AwaitStore()
	first.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	awaitMarkerWrites(t, first)
	first.AwaitMetrics(t, map[string]float64{dataLosses: 1})
	second.AwaitMetrics(t, map[string]float64{dataLosses: 1})
	newcomer.AwaitMetrics(t, map[string]float64{dataLosses: 0})
}

func TestDataLossAfterRedisFlush(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	testDataLoss(t, harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), func() {}, func() { srv.Do("FLUSHALL") })
}

func TestDataLossAfterRedisRestartFromSnapshot(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	testDataLoss(t, harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), func() { srv.Do("SAVE") }, func() {
		srv.Kill()
		srv.Restart()
	})
}

func TestDataLossAfterPostgresRestore(t *testing.T) {
	t.Parallel()
	srv := testenv.StartPostgres(t)
	testDataLoss(t, harness.PostgresStoreOn(srv, harness.StoreTimeout),
		func() { srv.Exec("CREATE TABLE backup AS TABLE idemproxy.idempotency_keys") },
		func() {
			srv.Exec("TRUNCATE idemproxy.idempotency_keys; INSERT INTO idemproxy.idempotency_keys TABLE backup")
		})
}

// awaitLossCondition waits until the instances report an unacknowledged loss (1) or none (0), and
// checks that they remain ready.
func awaitLossCondition(t *testing.T, want float64, instances ...*harness.ControlledProxy) {
	t.Helper()
	for _, p := range instances {
		p.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": want})
		status := string(p.Call(t, "GET", "/api/status", "").Body)
		if strings.Contains(status, `"data_loss"`) != (want == 1) || !strings.Contains(status, `"ready":true`) {
			t.Fatalf("the gauge is %v, but the status is %s", want, status)
		}
	}
}

// startWithMarker starts an instance, and waits until it can detect a data loss.
func startWithMarker(t *testing.T, cfg harness.Config) *harness.ControlledProxy {
	t.Helper()
	p := harness.StartWithControl(t, cfg)
	awaitMarkerWrites(t, p.Proxy)
	awaitMarkerWrites(t, p.Proxy)
	return p
}

func TestDataLossIsReportedUntilAcknowledged(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	a, b := startWithMarker(t, cfg), startWithMarker(t, cfg)
	srv.Do("FLUSHALL")
	awaitLossCondition(t, 1, a, b)
	b.Restart()
	awaitLossCondition(t, 1, b)

	const warning = "acknowledge"
	wantCheck(t, cfg, 0, "warning: store: ", warning)
	if exit, stdout, stderr := harness.Run(t, "keys", "acknowledge-loss", "-c", a.ConfigFile); exit != 0 || !strings.Contains(stdout, "every key written before") {
		t.Fatalf("got exit code %d: %s%s", exit, stdout, stderr)
	}
	awaitLossCondition(t, 0, a, b)
	if _, stderr := checkStore(t, cfg); strings.Contains(stderr, warning) {
		t.Errorf("validate reports an acknowledged loss:\n%s", stderr)
	}
	a.AwaitLog(t, "operator changed keys", "acknowledge-loss")
	harness.DecodeControl[harness.Object](t, a.Call(t, "POST", "/api/acknowledge-loss", ""), 409, "no_data_loss")

	srv.Do("FLUSHALL")
	awaitLossCondition(t, 1, a, b)
	harness.DecodeControl[harness.Object](t, b.Call(t, "POST", "/api/acknowledge-loss", ""), 200, "")
}

// Requests fail while the table is missing, so no retry executes again before an operator has
// accepted the loss.
func TestAcknowledgingLossCreatesPostgresTable(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartPostgres(t), harness.NewUpstream(t, harness.Created)
	p := startWithMarker(t, harness.Config{Store: harness.PostgresStoreOn(srv, harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	lost := harness.Request{Key: harness.NewKey()}
	p.Send(t, lost).WantFresh(t, 201)

	srv.Exec("DROP SCHEMA idemproxy CASCADE")
	awaitLossCondition(t, 1, p)
	p.Send(t, lost).WantRejected(t, 503, "store_unavailable")
	up.WantExecutions(t, 1)

	if exit, stdout, stderr := harness.Run(t, "keys", "acknowledge-loss", "-c", p.ConfigFile); exit != 0 {
		t.Fatalf("got exit code %d: %s%s", exit, stdout, stderr)
	}
	p.AwaitStore()
	awaitLossCondition(t, 0, p)
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	p.SendAndReplay(t, lost, 201) // the duplicate that the operator has accepted
	up.WantExecutions(t, 3)
	awaitMarkerWrites(t, p.Proxy)
	p.AwaitMetrics(t, map[string]float64{dataLosses: 1, "store_data_loss_unacknowledged": 0})
}

func TestNoDataLossIsReportedForAnIntactStore(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		shim, up := testenv.StartShim(t, s.Addr), harness.NewUpstream(t, harness.Created)
		p := harness.StartWithControl(t, harness.Config{Store: s.Via(shim.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		p.PurgeKeys(t, "route=payments")
		harness.Receive(t, "a lost reply", shim.LoseNextReply(false, ".marker."))
		srv.Kill()
		srv.Restart()
		p.AwaitStore()
		awaitMarkerWrites(t, p.Proxy)
		if log := p.Log.String(); strings.Contains(log, "store lost data") || strings.Contains(log, "AOF persistence") {
			t.Errorf("got a false report:\n%s", log)
		}
	})
}

// In a planned failover, Sentinel promotes the replica while the old master still accepts writes.
// No replica acknowledges those writes, so their loss is not a loss of keys.
func TestPlannedRedisFailoverIsNotDataLoss(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	// The test needs a marker write that reaches only the master, so link drops that write from the
	// replication stream. Promoting the replica at an arbitrary time is not enough: if the replica
	// has received a write but not yet acknowledged it, the proxy retries that write and makes no
	// new one.
	markerWrite := regexp.MustCompile(`SET\r\n\$\d+\r\n\S*\.marker\.`)
	var promoting, detached atomic.Bool
	link := testenv.NewShim(master.Addr())
	link.OnReply = func(stream []byte) bool {
		if promoting.Load() && markerWrite.Match(stream) {
			detached.Store(true)
		}
		return !detached.Load()
	}
	if err := link.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(link.Close)
	replica := harness.StartRedisReplicaOf(t, link.Addr())
	shim := testenv.StartShim(t, master.Addr())
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, "wait_replicas: 1"), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey()}
	first := p.SendAndReplay(t, req, 201)
	awaitMarkerChange(t, replica)

	promoting.Store(true)
	harness.Eventually(t, "a marker write that the replica misses", detached.Load)
	replica.Do("replicaof", "no", "one")
	awaitMarkerWrites(t, p)
	failOver(t, shim, master, replica)
	awaitMarkerChange(t, replica)
	awaitMarkerChange(t, replica) // the previous write has been judged
	if losses := p.Metric(t, "idemproxy_"+dataLosses); losses != 0 {
		t.Errorf("got %v reports of data loss, want none", losses)
	}
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

// awaitMarkerChange waits until the only marker on srv has a new value.
func awaitMarkerChange(t *testing.T, srv *testenv.RedisServer) {
	t.Helper()
	read := func() (value string) {
		for _, key := range srv.Client().Keys(t.Context(), "*.marker.*").Val() {
			value = srv.Client().Get(t.Context(), key).Val()
		}
		return value
	}
	before := read()
	harness.Eventually(t, "the marker to change", func() bool { return read() != before })
}

func TestDataLossIsReportedWithoutReplicas(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	_, p := harness.StartWithUpstream(t, harness.RedisStoreAt(master.Addr(), harness.StoreTimeout, "wait_replicas: 1"), harness.Created, harness.PaymentsRoute)
	awaitMarkerChange(t, replica)
	awaitMarkerChange(t, replica) // the previous write has been acknowledged
	replica.Kill()
	master.Do("FLUSHALL")
	p.AwaitLog(t, "store lost data")
	awaitMarkerWrites(t, p)
	harness.StartRedisReplica(t, master)
	awaitMarkerChange(t, master)
	p.AwaitMetrics(t, map[string]float64{dataLosses: 1})
}

func TestRedisWithoutAOFIsReportedWhenFirstReached(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t, "--save", "3600 1", "--rename-command", "config", "")
	srv.Kill()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	srv.Restart()
	p.AwaitLog(t, "store warning", "AOF", "replication")
	p.AwaitStore()
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
}

// checkStore runs validate --check-store on cfg.
func checkStore(t *testing.T, cfg harness.Config) (exit int, stderr string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	harness.WriteFile(t, file, cfg.YAML(":8080", ":9090"))
	exit, _, stderr = harness.Run(t, "validate", "--check-store", file)
	return exit, stderr
}

func wantCheck(t *testing.T, cfg harness.Config, wantExit int, words ...string) {
	t.Helper()
	exit, stderr := checkStore(t, cfg)
	if exit != wantExit {
		t.Errorf("got exit code %d, want %d:\n%s", exit, wantExit, stderr)
	}
	for _, word := range words {
		if !strings.Contains(stderr, word) {
			t.Errorf("the output lacks %q:\n%s", word, stderr)
		}
	}
}

func awaitCheckFails(t *testing.T, cfg harness.Config) {
	t.Helper()
	harness.Eventually(t, "validate --check-store to fail", func() bool {
		exit, _ := checkStore(t, cfg)
		return exit == 2
	})
}

func TestChangedKeySettings(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		with := func(settings string) harness.Config {
			return harness.Config{Store: s, UpstreamURL: up.URL, Routes: "  - {name: payments, path: /pay" + settings + "}"}
		}
		const scoped, versioned = ", scope_by_route: true", ", scope_by_route: true, version: '2'"
		old := harness.Start(t, with(""))
		req := harness.Request{Key: harness.NewKey()}
		old.Send(t, req).WantFresh(t, 201)
		awaitCheckFails(t, with(scoped))
		wantCheck(t, with(", identity_header: X-Account"), 2, "routes[0].identity_header", `route "payments"`, "completed and unresolved keys run again")
		wantCheck(t, with(versioned), 0)

		wantStartRejected(t, with(scoped), "routes[0].scope_by_route", "restore the earlier scope_by_route", "store.key_prefix")
		wantStartRejected(t, with(scoped)) // the first attempt has changed nothing
		changed := startDuringStoreOutage(t, with(scoped))
		changed.AwaitLog(t, "key settings changed", "payments", "scope_by_route")
		changed.Send(t, req).WantFresh(t, 201)
		up.WantExecutions(t, 2)
		old.AwaitMetrics(t, map[string]float64{mismatches: 0})
		old.Stop()
		changed.Restart()
		changed.AwaitMetrics(t, map[string]float64{mismatches: 1})
		wantCheck(t, with(""), 0) // a rollback

		changed.Reconfigure(t, with(versioned))
		changed.Reload()
		changed.AwaitMetrics(t, map[string]float64{mismatches: 0})
		awaitCheckFails(t, with(", version: '2'")) // the reload stored the new settings
	})
}

func TestKeySettingsMismatchEndsWithTheOldKeys(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		before := harness.Config{Store: s, UpstreamURL: up.URL, Routes: "  - {name: payments, path: /pay, ttl: 4s, unknown_ttl: 4s}"}
		after := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute}
		old := harness.Start(t, before)
		awaitCheckFails(t, after)
		p := startDuringStoreOutage(t, after)
		p.AwaitMetrics(t, map[string]float64{mismatches: 1})
		old.Stop()
		p.AwaitMetrics(t, map[string]float64{mismatches: 0})
		awaitCheckFails(t, before)
	})
}

func TestCheckStoreWithoutComparison(t *testing.T) {
	wantCheck(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://app", Routes: harness.PaymentsRoute}, 0, "nothing to compare")
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		cfg := harness.Config{Store: s, UpstreamURL: "http://app", Routes: harness.PaymentsRoute}
		wantCheck(t, cfg, 0, "note: store: nothing to compare")
		var written bool
		switch srv := srv.(type) {
		case *testenv.RedisServer:
			written = srv.Do("DBSIZE") != int64(0)
		case *testenv.PostgresServer:
			written = srv.Query("SELECT count(*) FROM pg_namespace WHERE nspname = 'idemproxy'") != 0
		}
		if written {
			t.Error("validate wrote to the store")
		}
		srv.Pause()
		defer srv.Resume()
		wantCheck(t, cfg, 1, "unreachable")

		// The Helm chart's Job must allow an upgrade during an outage.
		file := filepath.Join(t.TempDir(), "idemproxy.yaml")
		harness.WriteFile(t, file, cfg.YAML(":8080", ":9090"))
		job := harness.Command("validate", "--check-store", file)
		job.Env = append(job.Environ(), "PREFLIGHT_JOB=true")
		if out, err := job.CombinedOutput(); err != nil || !strings.Contains(string(out), "unreachable") {
			t.Errorf("the preflight check: got error %v, want only a warning:\n%s", err, out)
		}
	})
}
