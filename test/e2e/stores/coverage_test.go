package stores

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// wantRestore runs keys restore on log, and checks its exit code and that its output contains all words.
func wantRestore(t *testing.T, p *harness.Proxy, log string, flags []string, wantExit int, words ...string) {
	t.Helper()
	cmd := harness.Command(append([]string{"keys", "restore", "-c", p.ConfigFile}, flags...)...)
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

// startNamed starts an instance, and waits until it has written its marker and joined the roster.
func startNamed(t *testing.T, cfg harness.Config, name string) *harness.ControlledProxy {
	t.Helper()
	cfg.Env = []string{"POD_NAME=" + name}
	p := harness.StartWithControl(t, cfg)
	awaitMarkerWrites(t, p.Proxy)
	awaitMarkerWrites(t, p.Proxy)
	return p
}

// awaitLossCheckpoint waits until p has logged the checkpoint that follows a loss.
func awaitLossCheckpoint(t *testing.T, p *harness.ControlledProxy) {
	t.Helper()
	p.AwaitLog(t, "log checkpoint", `"checkpoint":2`)
}

func TestRestoreFailsWithIncompleteLogs(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	replaced, early := startNamed(t, cfg, "replaced"), harness.Request{Key: harness.NewKey()}
	replaced.Send(t, early).WantFresh(t, 201)
	replaced.Stop()
	p := startNamed(t, cfg, "current")
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.AwaitLog(t, `"msg":"request"`)
	savedTooEarly := p.Log.String()
	srv.Do("FLUSHALL")
	awaitLossCheckpoint(t, p)

	wantRestore(t, p.Proxy, p.Log.String(), nil, 1, "1 restored", "The logs reach from", "still at risk", " on replaced\n", "--accept-gaps")
	wantRestore(t, p.Proxy, p.Log.String(), []string{"--accept-gaps"}, 0, " on replaced\n")
	wantRestore(t, p.Proxy, replaced.Log.String()+savedTooEarly, nil, 1, " on current\n")
	wantRestore(t, p.Proxy, replaced.Log.String()+p.Log.String(), nil, 0, "2 already stored", "cover every instance")
	p.Send(t, early).WantRejected(t, 409, "response_not_stored")
}

func TestRestoreFailsWithoutAccessLog(t *testing.T) {
	for _, setting := range []string{"level: warn", "access: false"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			srv, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
			p := startNamed(t, harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: setting}, "quiet")
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
			up.SetHandler(harness.DropConnection())
			p.Send(t, harness.Request{Key: harness.NewKey()}) // a failure is always logged
			srv.Do("FLUSHALL")
			p.AwaitLog(t, "store lost data")
			wantRestore(t, p.Proxy, p.Log.String(), nil, 1, "1 restored", " on quiet\n")
		})
	}
}

func TestRestoreNoticesQuietPeriod(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p := startNamed(t, cfg, "a")
	for i, setting := range []string{"access: false", "access: true"} {
		cfg.Log = setting
		p.Reconfigure(t, cfg)
		p.Reload()
		harness.Eventually(t, "the next checkpoint", func() bool {
			stored, _ := srv.Do("GET", cfg.Store.Prefix+".roster").(string)
			stored = harness.Decompressed(t, stored)
			return strings.Contains(stored, fmt.Sprintf(`"checkpoint":%d`, i+2))
		})
	}
	srv.Do("FLUSHALL")
	p.AwaitLog(t, "log checkpoint", `"checkpoint":4`)
	wantRestore(t, p.Proxy, p.Log.String(), nil, 1, " on a\n")
}

func TestRestoreCannotVerifyUndetectedLoss(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	_, p := harness.StartWithUpstream(t, harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), harness.Created, harness.PaymentsRoute)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	p.Stop()
	srv.Do("FLUSHALL")
	wantRestore(t, p, p.Log.String(), nil, 1, "1 restored", "cannot verify", "--accept-gaps")
}

// Requests fail until the table is back, which keeps their retries from executing before the restore.
func TestEmptyPostgresIsADataLoss(t *testing.T) {
	t.Parallel()
	srv, up := testenv.StartPostgres(t), harness.NewUpstream(t, harness.Text(202, "handled"))
	p := startNamed(t, harness.Config{Store: harness.PostgresStoreOn(srv, harness.StoreTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute + `
  - {name: hooks, path: /hooks, preset: webhook, key_from: [{json: /id}]}`}, "a")
	payment, event, failedEvent := harness.Request{Key: harness.NewKey()}, harness.Request{Target: "/hooks", Body: `{"id":1}`}, harness.Request{Target: "/hooks", Body: `{"id":2}`}
	p.Send(t, payment).WantFresh(t, 202)
	p.Send(t, event).WantFresh(t, 202)
	up.SetHandler(harness.DropConnection())
	p.Send(t, failedEvent)
	up.SetHandler(harness.Created)

	srv.Exec("DROP SCHEMA idemproxy CASCADE")
	awaitLossCondition(t, 1, p)
	p.Send(t, payment).WantRejected(t, 503, "store_unavailable")
	awaitLossCheckpoint(t, p)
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
