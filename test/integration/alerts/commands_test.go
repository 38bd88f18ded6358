package alerts

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// commands returns the idemproxy commands in an alert's annotations. A command that is followed by
// "with `--a` or `--b`" yields one command for each flag.
func (r rule) commands() (all []string) {
	command := regexp.MustCompile("`idemproxy ([^`]+)`(?: with `(--[^`]+)` or `(--[^`]+)`)?")
	for _, m := range command.FindAllStringSubmatch(r.Annotations["summary"]+" "+r.Annotations["description"], -1) {
		if m[2] == "" {
			all = append(all, m[1])
		} else {
			all = append(all, m[1]+" "+m[2], m[1]+" "+m[3])
		}
	}
	return all
}

// A drill causes the condition of an alert, runs one of its commands, and checks the effect.
type drill func(t *testing.T, command string)

var drills = map[string]drill{
	"IdemproxyUnknownOutcome":      unresolvedKey(harness.TruncateResponse(), 502),
	"IdemproxyManyUnknownOutcomes": unresolvedKey(harness.TruncateResponse(), 502),
	"IdemproxyUnresolvedErrors":    unresolvedKey(harness.Text(500, "failed"), 500),
	"IdemproxyStoreDown":           droppedTable,
	"IdemproxyStoreDataLoss":       flushedRedis,
	"IdemproxyReloadRejected":      rejectedReload,
}

// TestCommands runs every command that an alert suggests, in the situation that the alert reports.
func TestCommands(t *testing.T) {
	t.Parallel()
	for alert, r := range readRules(t) {
		for _, command := range r.commands() {
			t.Run(alert+"/"+command, func(t *testing.T) {
				if drills[alert] == nil {
					t.Fatal("the alert has a command, but no drill")
				}
				drills[alert](t, command)
			})
		}
		if drills[alert] != nil && len(r.commands()) == 0 {
			t.Errorf("%s has a drill, but no command", alert)
		}
	}
}

// paste runs a command with its placeholders filled in, checks its exit code, and returns its
// output.
func paste(t *testing.T, p *harness.Proxy, command, hash string, wantExit int) string {
	t.Helper()
	args := strings.Fields(command)
	for i, arg := range args {
		args[i] = strings.NewReplacer("FILE", p.ConfigFile, "KEY_HASH", hash).Replace(arg)
	}
	exit, stdout, stderr := harness.Run(t, args...)
	if exit != wantExit {
		t.Fatalf("got exit code %d, want %d:\n%s%s", exit, wantExit, stdout, stderr)
	}
	return stdout + stderr
}

// unresolvedKey returns a drill in which the upstream fails one payment.
func unresolvedKey(fail harness.Handler, status int) drill {
	return func(t *testing.T, command string) {
		harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
			up, p := harness.StartWithUpstream(t, s, fail, harness.PaymentsRoute)
			req := harness.Request{Key: harness.NewKey()}
			if res := p.Send(t, req); res.Status != status {
				t.Fatalf("got\n%s\nwant %d", res, status)
			}
			up.SetHandler(harness.Created)
			var key harness.KeyInfo
			harness.Eventually(t, "listing the unresolved key", func() bool {
				return json.Unmarshal([]byte(paste(t, p, "keys list -c FILE --failed --json", "", 0)), &key) == nil
			})

			out := paste(t, p, command, key.Hash, 0)

			switch {
			case strings.HasSuffix(command, " --executed"):
				p.Send(t, req).WantRejected(t, 409, "response_not_stored")
				up.WantExecutions(t, 1)
			case strings.HasSuffix(command, " --not-executed"):
				p.Send(t, req).WantFresh(t, 201)
				up.WantExecutions(t, 2)
			case !strings.Contains(out, key.Hash):
				t.Errorf("got\n%s\nwant the key %s", out, key.Hash)
			}
		})
	}
}

func droppedTable(t *testing.T, command string) {
	t.Parallel()
	srv := testenv.StartPostgres(t)
	loseData(t, harness.PostgresStoreOn(srv, harness.StoreTimeout), command, func() {
		srv.Exec("DROP TABLE idemproxy.idempotency_keys")
	})
}

func flushedRedis(t *testing.T, command string) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	loseData(t, harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), command, func() { srv.Do("FLUSHALL") })
}

// loseData checks that the command clears a data loss, and that payments work afterward.
func loseData(t *testing.T, s harness.Store, command string, lose func()) {
	_, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	// The proxy notices a loss only after it has written its marker. Other background tasks write
	// at most three times in the marker's interval.
	const writes = `store_duration_seconds_count{op="shared"}`
	p.AwaitMetricAtLeast(t, writes, p.Metric(t, "idemproxy_"+writes)+4)
	lose()
	p.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 1})

	paste(t, p, command, "", 0)

	p.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 0})
	p.AwaitStore()
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
}

// rejectedReload changes a route's identity, which is an error only because of the stored keys. The
// log names the error on every store, but a command can read only a shared store's key settings.
func rejectedReload(t *testing.T, command string) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
		p := harness.Start(t, cfg)
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
		cfg.Routes = harness.AccountPaymentsRoute
		p.Reconfigure(t, cfg)
		p.AwaitMetrics(t, map[string]float64{"config_last_reload_rejected": 1})

		const problem = "routes[0].identity_header: key settings changed"
		p.AwaitLog(t, "configuration rejected", problem)
		if !s.Shared {
			return
		}
		if out := paste(t, p, command, "", 2); !strings.Contains(out, problem) {
			t.Errorf("got\n%s\nwant %q", out, problem)
		}
	})
}

// No alert reports a short outage on a pass-through route, so the description of on_store_failure
// says which log lines show the requests.
func TestPassThroughIsLogged(t *testing.T) {
	t.Parallel()
	srv := testenv.StartRedis(t)
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(srv.Addr(), harness.StoreTimeout), harness.Created,
		`  - {name: payments, path: /pay, on_store_failure: pass-through}`)
	req := harness.Request{Key: harness.NewKey()}
	p.SendAndReplay(t, req, 201)

	srv.Kill()
	p.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	p.AwaitLog(t, `"outcome":"passed_through"`, `"error":`, `"key_hash":`)
}
