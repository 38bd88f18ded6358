package migrate

import (
	"encoding/json"
	"runtime"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestGaugesCoverBothStores(t *testing.T) {
	t.Parallel()
	m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t), routesBefore, routesAfter)
	// Write the keys first and remove the earlier counts, so that there is no wait for the next scan.
	before, after := harness.Start(t, m.old), harness.Start(t, m.next)
	before.Send(t, payment("/identity")).WantFresh(t, 201)
	m.lose(t, before, payment("/identity"))
	m.lose(t, before, payment("/renamed"))
	m.lose(t, after, payment("/identity"))
	before.Stop()
	after.Stop()
	harness.SharedRedis(t).Client(t).Del(t.Context(), m.old.Store.Prefix+".census", m.next.Store.Prefix+".census")

	first, second := m.startSteps(t)
	second.AwaitMetrics(t, map[string]float64{`migration_keys{state="all"}`: 3, `migration_keys{state="unknown"}`: 2})
	awaitCondition(t, second, "migration", "redis store of old.yaml: 3 keys, of which 2 are unknown outcomes")
	first.AwaitMetrics(t, map[string]float64{`migration_keys{state="all"}`: 1, `migration_keys{state="unknown"}`: 1})
	awaitCondition(t, first, "migration", "redis store of new.yaml: 1 keys")
	for _, p := range []*harness.ControlledProxy{first, second} {
		p.AwaitMetrics(t, map[string]float64{
			`unresolved_keys{route="identity"}`: 2, `unresolved_keys{route="before"}`: 1, `unresolved_keys{route="after"}`: 0, `unresolved_keys{route=""}`: 0,
		})
	}
}

// An operator has step 2 running, with a completed key and two unknown outcomes in each store.
type operator struct {
	*migration
	p    *harness.Proxy
	keys [2]storedKeys // in the old and the new store
}

type storedKeys struct{ completed, unknown, anotherUnknown storedKey }

type storedKey struct {
	harness.Request
	hash string
}

func (m *migration) storeKeys(t *testing.T, p *harness.Proxy) storedKeys {
	t.Helper()
	store := func(h harness.Handler) storedKey {
		req := payment("/pay")
		m.sendWith(t, p, req, h)
		return storedKey{req, m.Last(t).Header.Get(operationHeader)}
	}
	return storedKeys{store(harness.Created), store(harness.DropConnection()), store(harness.DropConnection())}
}

// newOperator starts step 2 with start.
func newOperator(t *testing.T, m *migration, start func(harness.Config) *harness.Proxy) *operator {
	t.Helper()
	o, first := &operator{migration: m}, harness.Start(t, m.step1(t))
	o.keys[0] = m.storeKeys(t, first)
	first.Stop()
	o.p = start(m.step2(t))
	o.keys[1] = m.storeKeys(t, o.p)
	return o
}

func (o *operator) command(args ...string) []string {
	return append(append([]string{"keys"}, args...), "-c", o.p.ConfigFile)
}

func (o *operator) testKeysCommand(t *testing.T) {
	list := run(t, o.command("list", "--state", "unknown", "--json"), 0)
	for _, k := range &o.keys {
		if strings.Count(list, k.unknown.hash) != 1 || strings.Contains(list, k.completed.hash) {
			t.Errorf("want %s listed once, and %s not at all:\n%s", k.unknown.hash, k.completed.hash, list)
		}
		run(t, o.command("show", "--key", k.completed.Key, "-H", "X-Account: alice", "--json"), 0, k.completed.hash, "201")
		run(t, o.command("resolve", "--hash="+k.unknown.hash, "--as", "202", "--yes"), 0)
		if res := o.p.Send(t, k.unknown.Request); res.Status != 202 {
			t.Errorf("want the resolved response; got:\n%s", res)
		}
	}
	// With the identity, the value has a hash under each file, so a change needs the hash. Without, it has one.
	old, next := o.keys[0].anotherUnknown, o.keys[1].anotherUnknown
	run(t, o.command("resolve", "--key", next.Key, "-H", "X-Account: alice", "--not-executed", "--yes"), 1, next.hash)
	run(t, o.command("resolve", "--key", old.Key, "--not-executed", "--yes"), 0)
	o.p.SendAndReplay(t, old.Request, 201)
	o.p.Send(t, next.Request).WantRejected(t, 409, "outcome_unknown")

	run(t, o.command("purge", "--status", "201", "--store", "both", "--yes"), 0)
	for _, k := range &o.keys {
		o.p.Send(t, k.completed.Request).WantFresh(t, 201)
		o.p.Send(t, k.unknown.Request)
		o.WantBodyExecutions(t, k.unknown.Body, 1)
	}
}

func TestKeysCommandCoversBothStores(t *testing.T) {
	t.Parallel()
	t.Run("direct", func(t *testing.T) {
		t.Parallel()
		m := addIdentity(t, harness.RedisStore(t), harness.PostgresStore(t))
		newOperator(t, m, func(cfg harness.Config) *harness.Proxy { return harness.Start(t, cfg) }).testKeysCommand(t)
	})
	t.Run("local socket", func(t *testing.T) {
		if runtime.GOOS != "linux" {
			t.Skip("abstract sockets require Linux")
		}
		t.Parallel()
		m := addIdentity(t, fileStore(t), harness.PostgresStore(t))
		newOperator(t, m, func(cfg harness.Config) *harness.Proxy { return harness.Start(t, cfg) }).testKeysCommand(t)
	})
	t.Run("control API", func(t *testing.T) {
		t.Parallel()
		m := addIdentity(t, fileStore(t), harness.RedisStore(t))
		newOperator(t, m, func(cfg harness.Config) *harness.Proxy { return harness.StartWithControl(t, cfg).Proxy }).testKeysCommand(t)
	})
}

func TestPageAndExplainCoverBothStores(t *testing.T) {
	t.Parallel()
	var p *harness.ControlledProxy
	o := newOperator(t, addIdentity(t, harness.RedisStore(t), harness.PostgresStore(t)), func(cfg harness.Config) *harness.Proxy {
		p = harness.StartWithControl(t, cfg)
		return p.Proxy
	})
	if keys := p.ListKeys(t, "limit=2"); len(keys) != 6 {
		t.Errorf("got %d keys, want 6: %v", len(keys), keys)
	}
	for i, k := range &o.keys {
		if got := harness.DecodeControl[harness.KeyInfo](t, p.Call(t, "GET", "/api/keys/"+k.completed.hash, ""), 200, ""); got.Hash != k.completed.hash || got.Status != 201 {
			t.Errorf("lookup: got %+v, want the record %s", got, k.completed.hash)
		}
		explain := []string{"explain", "-c", p.ConfigFile, "POST", "/pay", "-H", "X-Account: alice", "-H", "Idempotency-Key: " + k.completed.Key}
		run(t, explain, 0, "redis store of old.yaml", k.completed.hash)
		var e struct {
			harness.KeyInfo
			Other harness.KeyInfo `json:"other_file"`
		}
		if err := json.Unmarshal([]byte(run(t, append(explain, "--json"), 0)), &e); err != nil {
			t.Fatal(err)
		}
		if got := []string{e.Other.Hash, e.Hash}[i]; got != k.completed.hash {
			t.Errorf("explain: got hash %q, want %q", got, k.completed.hash)
		}
	}
}
