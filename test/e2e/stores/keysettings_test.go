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
