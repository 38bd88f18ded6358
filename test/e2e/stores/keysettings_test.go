package stores

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// wantStartRejected checks that an instance exits with 2 because of its key settings.
func wantStartRejected(t *testing.T, cfg harness.Config, words ...string) {
	t.Helper()
	p := harness.NewProxy(t)
	harness.WriteFile(t, p.ConfigFile, cfg.YAML(p.Addr, p.AdminAddr))
	p.Spawn("serve", "--config", p.ConfigFile)
	defer p.Process.Kill() // p.Kill would require a log of only JSON
	harness.Eventually(t, "the instance to exit", func() bool { return !p.Running() })
	if code := p.Cmd.ProcessState.ExitCode(); code != 2 || strings.Contains(p.Log.String(), `"serving"`) {
		t.Errorf("got exit code %d, want 2 before serving", code)
	}
	p.AwaitLog(t, append(words, "key settings changed")...)
	if strings.Contains(p.Log.String(), "purge") {
		t.Error("the error suggests a purge")
	}
}

// startDuringStoreOutage starts an instance that reaches its store only once it is serving.
func startDuringStoreOutage(t *testing.T, cfg harness.Config) *harness.Proxy {
	t.Helper()
	shim := testenv.NewShim(cfg.Store.Addr)
	t.Cleanup(shim.Close)
	cfg.Store, cfg.SkipReadyWait = cfg.Store.Via(shim.Addr(), harness.StoreTimeout), true
	p := harness.Start(t, cfg)
	p.AwaitLog(t, "key settings were not checked at startup")
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	p.AwaitReady()
	return p
}

func TestSecondRoute(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Text(502, ""))
		with := func(second string) harness.Config {
			return harness.Config{Store: s, UpstreamURL: up.URL, Routes: "  - {name: default, path: /, missing_header: pass-through}\n" + second}
		}
		identified := with("  - {name: payments, path: /pay, identity_header: X-Account}")
		webhook := with("  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}]}")
		old := harness.Start(t, with(""))
		held := harness.Request{Key: harness.NewKey(), Header: harness.AccountHeader()}
		old.Send(t, held)
		awaitCheckFails(t, identified)

		old.Reconfigure(t, identified)
		old.AwaitLog(t, "configuration rejected", "the next start will fail too")
		wantStartRejected(t, identified, `set identity_header as on route "default"`)

		old.Reconfigure(t, webhook)
		old.AwaitLog(t, "configuration rejected", "the next start will apply")
		next := harness.StartWithControl(t, webhook)
		harness.Eventually(t, "the health condition", func() bool {
			return strings.Contains(string(next.Call(t, "GET", "/api/status", "").Body), `"key_settings"`)
		})
		next.Send(t, held).WantRejected(t, 409, "outcome_unknown")
		up.WantExecutions(t, 1)
	})
}

// An idle old instance can write a key at any moment.
func TestChangedKeySettingsInEmptySharedStore(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		cfg := harness.Config{Store: s, UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: harness.PaymentsRoute}
		harness.Start(t, cfg)
		cfg.Routes = harness.AccountPaymentsRoute
		awaitCheckFails(t, cfg)
		wantStartRejected(t, cfg, "only test requests, a new version is harmless")
	})
}

func TestRevertedVersionIsLoggedOnce(t *testing.T) {
	t.Parallel()
	const warning = "route version removed or rolled back"
	s, up := harness.RedisStore(t), harness.NewUpstream(t, harness.Created)
	with := func(settings string) harness.Config {
		return harness.Config{Store: s, UpstreamURL: up.URL, Routes: "  - {name: payments, path: /pay" + settings + "}"}
	}
	// awaitSync returns once the store shows that an instance with the version is the latest to
	// have compared its settings.
	awaitSync := func(version string) { awaitCheckFails(t, with(version+", identity_header: X-Account")) }
	const v2 = ", version: '2'"
	running := harness.Start(t, with(""))
	awaitSync("")
	// The two instances take turns at being the latest, so wait for a route that only the new one
	// has.
	const refunds = v2 + "}\n  - {name: refunds, path: /refund"
	upgraded := harness.Start(t, with(refunds))
	awaitSync(refunds)
	req := harness.Request{Key: harness.NewKey()}
	upgraded.Send(t, req).WantFresh(t, 201)
	wantCheck(t, with(""), 0)
	upgraded.Stop()
	awaitSync("")
	running.Stop()

	rolledBack := harness.Start(t, with(""))
	rolledBack.AwaitLog(t, warning, `"warn"`, "payments")
	rolledBack.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	rolledBack.AwaitMetrics(t, map[string]float64{mismatches: 0})
	rolledBack.Stop()

	reloaded := harness.Start(t, with(v2))
	awaitSync(v2)
	reloaded.Reconfigure(t, with(""))
	reloaded.AwaitLog(t, warning)
	reloaded.Stop()
	for p, want := range map[*harness.Proxy]int{running: 0, upgraded: 0, rolledBack: 1, reloaded: 1} {
		if got := strings.Count(p.Log.String(), warning); got != want {
			t.Errorf("got %d warnings, want %d:\n%s", got, want, p.Log.String())
		}
	}
}
