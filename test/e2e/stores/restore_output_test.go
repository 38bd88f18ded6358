package stores

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// wantRestore runs keys restore on log, and checks its exit code and that its output contains all words.
func wantRestore(t *testing.T, configFile, log string, wantExit int, words ...string) {
	t.Helper()
	cmd := harness.Command("keys", "restore", "-c", configFile)
	cmd.Stdin = strings.NewReader(log)
	out, _ := cmd.CombinedOutput()
	if exit := cmd.ProcessState.ExitCode(); exit != wantExit {
		t.Errorf("got exit code %d, want %d:\n%s", exit, wantExit, out)
	}
	for _, word := range words {
		if !strings.Contains(string(out), word) {
			t.Errorf("the output lacks %q:\n%s", word, out)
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

func TestRestoreFailsWithoutAccessLog(t *testing.T) {
	for _, setting := range []string{"level: warn", "access: false"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: setting}
			quiet := harness.Start(t, cfg)
			quiet.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
			up.SetHandler(harness.DropConnection())
			quiet.Send(t, harness.Request{Key: harness.NewKey()}) // a failure is always logged
			quiet.Stop()

			up.SetHandler(harness.Created)
			cfg.Log = ""
			cfg.Store = harness.RedisStore(t)
			normal := harness.Start(t, cfg)
			normal.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
			normal.Stop()

			const failure = "completed keys are missing"
			wantRestore(t, normal.ConfigFile, quiet.Log.String(), 1, "1 restored", failure) // only the log shows the setting
			wantRestore(t, quiet.ConfigFile, normal.Log.String(), 1, "1 restored", failure) // only the file does
		})
	}
}

func TestRestoreReportsKeysByRouteAndHour(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	p := startWithMarker(t, harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: `
  - {name: orders, path: /orders}
  - {name: refunds, path: /refunds}`})
	srv.Do("FLUSHALL")
	start := time.Now().UTC().Truncate(time.Hour).Add(-5 * time.Hour)
	hour := func(n int) time.Time { return start.Add(time.Duration(n) * time.Hour) }
	log := `{"level":"warn","msg":"log lines dropped","lines":7}` + "\n"
	for i, line := range []struct {
		route string
		hour  int
	}{{"refunds", 1}, {"orders", 3}, {"orders", 0}, {"orders", 0}, {"orders", -30}} {
		log += fmt.Sprintf(`{"level":"info","time":%q,"msg":"request","route":%q,"key_hash":"%042dA","outcome":"executed","status":201}`+"\n",
			hour(line.hour).Add(time.Minute).Format(time.RFC3339), line.route, i)
	}
	const layout = "2006-01-02 15:04"
	wantRestore(t, p.ConfigFile, log, 1, "4 restored, 0 already stored\n",
		fmt.Sprintf("Keys of route orders, by hour (UTC):\n  %s  2\n  no keys for 2h\n  %s  1\n  no keys for ", hour(0).Format(layout), hour(3).Format(layout)),
		fmt.Sprintf("Keys of route refunds, by hour (UTC):\n  %s  1\n", hour(1).Format(layout)),
		"dropped 7 lines", "cannot verify that the logs are complete")
}

// Requests fail until the table is back, which keeps their retries from executing before the restore.
func TestEmptyPostgresIsADataLoss(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartPostgres(t), harness.NewUpstream(t, harness.Text(202, "handled"))
	p := startWithMarker(t, harness.Config{Store: harness.PostgresStoreOn(srv, harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute + `
  - {name: hooks, path: /hooks, preset: webhook, key_from: [{json: /id}]}`})
	payment, event, failedEvent := harness.Request{Key: harness.NewKey()}, harness.Request{Target: "/hooks", Body: `{"id":1}`}, harness.Request{Target: "/hooks", Body: `{"id":2}`}
	p.Send(t, payment).WantFresh(t, 202)
	p.Send(t, event).WantFresh(t, 202)
	up.SetHandler(harness.DropConnection())
	p.Send(t, failedEvent)
	up.SetHandler(harness.Created)

	srv.Exec("DROP SCHEMA idemproxy CASCADE")
	awaitLossCondition(t, 1, p)
	p.Send(t, payment).WantRejected(t, 503, "store_unavailable")
	if out := runRunbook(t, p.ConfigFile, p.Log.String()); !strings.HasPrefix(out, "2 restored") {
		t.Errorf("got %q, want the payment and the handled event", out)
	}
	p.AwaitStore()
	p.Send(t, payment).WantRejected(t, 409, "response_not_stored")
	if res := p.Send(t, event); res.Status != 202 {
		t.Errorf("want the event's recorded status; the response:\n%s", res)
	}
	p.Send(t, failedEvent).WantFresh(t, 201)
	up.WantExecutions(t, 4)

	if exit, _, stderr := harness.Run(t, "keys", "acknowledge-loss", "-c", p.ConfigFile); exit != 0 {
		t.Fatal(stderr)
	}
	awaitLossCondition(t, 0, p)
	p.AwaitMetrics(t, map[string]float64{dataLosses: 1})
}
