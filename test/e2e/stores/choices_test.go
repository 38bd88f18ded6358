package stores

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// writeStoreConfig replaces p's configuration with one that has only the given store settings,
// unlike a harness.Config.
func writeStoreConfig(t *testing.T, p *harness.Proxy, up *harness.Upstream, mode, store string) {
	t.Helper()
	harness.WriteFile(t, p.ConfigFile+".new", fmt.Sprintf(
		"server: {listen: %q}\nadmin: {listen: %q}\nupstream: {url: %q}\nstore: {%s}\ndefaults: {mode: %s}\nroutes:\n%s\n",
		p.Addr, p.AdminAddr, up.URL, store, mode, harness.PaymentsRoute))
	if err := os.Rename(p.ConfigFile+".new", p.ConfigFile); err != nil {
		t.Fatal(err)
	}
}

func serveStore(t *testing.T, up *harness.Upstream, mode, store string, flags ...string) *harness.Proxy {
	t.Helper()
	p := harness.NewProxy(t)
	writeStoreConfig(t, p, up, mode, store)
	return p.Launch(append([]string{"serve", "-c", p.ConfigFile}, flags...)...)
}

// wantChoiceRequired checks that each command exits with 2, and prints the words in their order.
func wantChoiceRequired(t *testing.T, file string, commands []string, words ...string) {
	t.Helper()
	for _, command := range commands {
		exit, _, stderr := harness.Run(t, append(strings.Fields(command), "-c", file)...)
		rest := stderr
		for _, word := range words {
			var found bool
			_, rest, found = strings.Cut(rest, word)
			if exit != 2 || !found {
				t.Fatalf("%s: got exit code %d and %q, want 2 and %q", command, exit, stderr, words)
			}
		}
	}
}

// forEachServerWithoutPrefix runs a test with the settings of a Redis and of a PostgreSQL server,
// which lack a key prefix.
func forEachServerWithoutPrefix(t *testing.T, test func(t *testing.T, store string)) {
	t.Helper()
	t.Parallel()
	t.Run("redis", func(t *testing.T) {
		t.Parallel()
		test(t, fmt.Sprintf("type: redis, timeout: 30s, redis: {url: %q}", testenv.StartRedis(t).URL()))
	})
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		test(t, fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q}", testenv.StartPostgres(t).URL()))
	})
}

// With a memory store that nobody chose, every retry would execute again after a restart.
func TestEnforcingRequiresStoreType(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.NewProxy(t)
	writeStoreConfig(t, p, up, "enforce", "")
	wantChoiceRequired(t, p.ConfigFile, []string{"validate", "validate --check-store", "serve"},
		p.ConfigFile+":4:8: store.type: is required", "type: file", "--store")

	p.Env = []string{"IDEMPROXY_STORE_FILE_PATH=" + t.TempDir() + "/keys.db", "IDEMPROXY_STORE_TIMEOUT=30s"}
	serve := []string{"serve", "-c", p.ConfigFile, "--store", "file"}
	req := harness.Request{Key: harness.NewKey()}
	first := p.Launch(serve...).Send(t, req).WantFresh(t, 201)
	p.Stop()
	p.Launch(serve...).Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

// The flag also applies to a reload. The other commands do not see it, and must work without it.
func TestStoreFlag(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := serveStore(t, up, "enforce", "", "--store", "memory")
	p.Reload()
	p.AwaitReloads(t, "unchanged", 1)
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	up.WantExecutions(t, 1)

	commands := map[string]string{"healthcheck --ready": "", "explain POST /pay": "warning: store.type: is required"}
	if runtime.GOOS == "linux" { // for the local socket
		commands["keys list"] = "completed"
	}
	for command, want := range commands {
		exit, stdout, stderr := harness.Run(t, append(strings.Fields(command), "-c", p.ConfigFile)...)
		if exit != 0 || !strings.Contains(stdout+stderr, want) {
			t.Errorf("%s: got exit code %d, want 0 and %q:\n%s%s", command, exit, want, stdout, stderr)
		}
	}
}

// Without prefixes, production would replay the response of staging, and execute nothing.
func TestSharedStoreRequiresKeyPrefix(t *testing.T) {
	forEachServerWithoutPrefix(t, func(t *testing.T, store string) {
		p := harness.NewProxy(t)
		writeStoreConfig(t, p, harness.NewUpstream(t, harness.Created), "enforce", store)
		// The keys commands would read or change the keys of a service that has the prefix "idem:".
		commands := []string{"validate", "serve", "keys list", "keys purge --route payments --yes", "keys acknowledge-loss"}
		wantChoiceRequired(t, p.ConfigFile, commands,
			"store.key_prefix: is required", "already run", `key_prefix: "idem:"`, "Otherwise")

		req := harness.Request{Key: harness.NewKey()}
		for _, environment := range []string{"staging", "production"} {
			up := harness.NewUpstream(t, harness.Created)
			serveStore(t, up, "enforce", store+`, key_prefix: "shop:`+environment+`:"`).SendAndReplay(t, req, 201)
			up.WantExecutions(t, 1)
		}
	})
}

// A reload cannot change the store, so it must not begin to enforce with one that nobody chose.
func TestReloadFromObservingRequiresStoreChoices(t *testing.T) {
	t.Parallel()
	redis := fmt.Sprintf("type: redis, timeout: 30s, redis: {url: %q}", testenv.StartRedis(t).URL())
	for setting, store := range map[string]struct{ initial, other, same string }{
		"store.type":       {"", redis + `, key_prefix: "shop:"`, "type: memory"},
		"store.key_prefix": {redis, redis + `, key_prefix: "shop:"`, redis + `, key_prefix: "idem:"`},
	} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := serveStore(t, up, "observe", store.initial)
			req := harness.Request{Key: harness.NewKey()}

			writeStoreConfig(t, p, up, "enforce", store.initial)
			p.AwaitLog(t, "configuration rejected", setting+": is required", "the next start will fail too")
			writeStoreConfig(t, p, up, "enforce", store.other)
			p.AwaitLog(t, "configuration rejected", "started without "+setting, "restart the proxy")
			p.Send(t, req)
			p.Send(t, req)
			up.WantExecutions(t, 2)

			writeStoreConfig(t, p, up, "enforce", store.same)
			p.AwaitReloads(t, "success", 1)
			p.SendAndReplay(t, req, 201)
			up.WantExecutions(t, 3)
		})
	}
}

// An instance that only observes guards nothing, so it must serve even with an evicting Redis.
func TestObservingAcceptsEvictingRedis(t *testing.T) {
	t.Parallel()
	server, up := testenv.StartRedis(t, "--maxmemory-policy", "allkeys-lru"), harness.NewUpstream(t, harness.Created)
	store := fmt.Sprintf(`type: redis, key_prefix: "shop:", timeout: 30s, redis: {url: %q}`, server.URL())
	p := serveStore(t, up, "observe", store)
	p.AwaitLog(t, "store warning", "allkeys-lru")
	p.AwaitStore()
	if exit, _, stderr := harness.Run(t, "validate", "--check-store", p.ConfigFile); exit != 0 || !strings.Contains(stderr, "can forget keys") {
		t.Errorf("validate exited with %d, want 0 and a warning:\n%s", exit, stderr)
	}

	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantFresh(t, 201)
	p.AwaitObserved(t, "executed", 1)

	// Enforcing now would reject every new key.
	writeStoreConfig(t, p, up, "enforce", store)
	p.AwaitLog(t, "configuration rejected", "allkeys-lru", "correct its settings and restart")
	p.Send(t, req).WantFresh(t, 201)
	p.AwaitObserved(t, "replayed", 1)

	server.Do("config", "set", "maxmemory-policy", "noeviction")
	p.Reload()
	p.AwaitReloads(t, "success", 1)
	p.SendAndReplay(t, req, 201)
	up.WantExecutions(t, 3)
}
