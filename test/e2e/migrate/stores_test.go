package migrate

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

func TestEitherStoreIsDown(t *testing.T) {
	t.Parallel()
	routes := func(strict, identity string) string {
		return strings.NewReplacer("STRICT", strict, "IDENTITY", identity).Replace(`
  - {name: payments, path: /pay IDENTITY}
  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}]}
  - {name: open, path: /open, on_store_failure: pass-through IDENTITY}
  - {name: resend, path: /resend, methods: [POST], on_store_failure: pass-through, on_unknown_outcome: resend IDENTITY}
  - {name: was-resend, path: /was-resend, methods: [POST], on_store_failure: pass-through STRICT IDENTITY}`)
	}
	for down, file := range []string{"old.yaml", "idemproxy.yaml"} {
		t.Run([]string{"old", "new"}[down], func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t),
				routes(", on_unknown_outcome: resend", "")+"\n  - {name: removed, path: /removed}", routes("", ", identity_header: X-Account")+"\n  - {name: added, path: /added, methods: [POST], on_store_failure: pass-through, on_unknown_outcome: resend}")
			first := harness.Start(t, m.step1(t))
			store := []*harness.Store{&m.old.Store, &m.next.Store}[down]
			shim := newShim(t, store.Addr)
			listen(t, shim)
			*store = store.Via(shim.Addr(), harness.StoreTimeout)
			p := harness.StartWithControl(t, m.step2(t))
			writers := []*harness.Proxy{first, p.Proxy}
			lost, kept := payment("/pay"), payment("/open")
			lostResponse, keptResponse := writers[down].Send(t, lost).WantFresh(t, 201), writers[1-down].Send(t, kept).WantFresh(t, 201)
			event := payment("/hook")
			event.Key = ""
			writers[down].Send(t, event).WantFresh(t, 201)
			event.Target = "/HOOK" // an inexact match claims nothing, but is replayed if there is a record
			held := m.lose(t, writers[1-down], payment("/open"))

			shim.Refuse()
			shim.Cut()
			awaitCondition(t, p, "store", "redis store of "+file+": ")
			p.Send(t, kept).WantReplayOf(t, keptResponse)
			p.Send(t, held).WantRejected(t, 503, "store_unavailable") // the store that is down may have its record
			kept.Body += " "                                          // the entry does not match, but the key is not new either
			fresh := payment("/pay")
			for _, req := range []harness.Request{lost, kept, event, fresh, payment("/resend"), payment("/was-resend")} {
				p.Send(t, req).WantRejected(t, 503, "store_unavailable")
			}
			m.WantExecutions(t, 4)
			open := payment("/open")
			p.Send(t, open).WantFresh(t, 201)
			m.WantBodyExecutions(t, open.Body, 1)
			p.Send(t, payment("/unmatched")).WantFresh(t, 201)
			if res := p.Send(t, payment("/removed")); down == 0 { // only the old store can have this key
				res.WantRejected(t, 503, "store_unavailable")
			} else {
				res.WantFresh(t, 201)
				p.Send(t, payment("/added")).WantRejected(t, 503, "store_unavailable")
			}

			listen(t, shim)
			p.SendUntilFinal(t, lost).WantReplayOf(t, lostResponse)
			p.SendUntilFinal(t, fresh).WantFresh(t, 201)
			p.AwaitStore()
		})
	}
}

// A large record takes a second read. If that read fails, the key is still known to exist, so a route that
// fails open must not forward the request, even if the other store is down too.
func TestFailedReadOfLargeRecordDoesNotPassThrough(t *testing.T) {
	const route = "  - {name: open, path: /open, on_store_failure: pass-through}"
	harness.ForEachSharedStore(t, func(t *testing.T, next harness.Store) {
		m, req := newMigration(t, harness.RedisStore(t), next, route, route), payment("/open")
		m.SetHandler(harness.Text(201, string(harness.RandomBody(1, 256<<10))))
		harness.Start(t, m.step1(t))
		oldShim, nextShim := newShim(t, m.old.Store.Addr), newShim(t, next.Addr)
		nextShim.OnReply = func(reply []byte) bool { return len(reply) < 16<<10 }
		listen(t, oldShim)
		listen(t, nextShim)
		m.old.Store, m.next.Store = m.old.Store.Via(oldShim.Addr(), harness.StoreTimeout), next.Via(nextShim.Addr(), harness.StoreTimeout)
		p := harness.Start(t, m.step2(t))
		p.Send(t, req).WantFresh(t, 201)

		oldShim.Refuse()
		oldShim.Cut()
		retry := p.Send(t, req)
		m.WantExecutions(t, 1)
		retry.WantRejected(t, 503, "store_unavailable")
		p.Send(t, payment("/open")).WantFresh(t, 201)
	})
}

func TestStaleReplicaAsOtherStore(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t, "--repl-diskless-sync-delay", "0")
	m := addIdentity(t, harness.RedisStoreAt(master.Addr(), harness.StoreTimeout), harness.RedisStore(t))
	first := harness.Start(t, m.step1(t))
	replica := harness.StartRedisReplica(t, master)
	replica.Do("REPLICAOF", "127.0.0.1", testenv.FreePort()) // it keeps its data, and gets no more
	req := payment("/pay")
	first.Send(t, req).WantFresh(t, 201)

	m.old.Store = m.old.Store.Via(replica.Addr(), harness.StoreTimeout)
	cfg := m.step2(t)
	cfg.SkipReadyWait = true
	second := harness.StartWithControl(t, cfg)
	second.Send(t, req).WantRejected(t, 503, "store_unavailable")
	awaitCondition(t, second, "store", "old.yaml: the store is read-only")
	m.WantExecutions(t, 1)
}

func TestEvictingRedisAsOtherStore(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	m := addIdentity(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout, "require_noeviction: true"), harness.RedisStore(t))
	first, second := m.startSteps(t)
	old, fresh := payment("/pay"), payment("/pay")
	res := first.Send(t, old).WantFresh(t, 201)

	server.Do("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	second.AwaitLog(t, "store unavailable", "old.yaml", "allkeys-lru")
	second.Send(t, fresh).WantRejected(t, 503, "store_unavailable")
	second.Send(t, old).WantReplayOf(t, res)
	wantNoStart(t, m.step2(t), 1, "old.yaml", "allkeys-lru")
	m.old.Store = m.old.Store.Via(server.Addr(), harness.StoreTimeout, "require_noeviction: false")
	harness.Start(t, m.step2(t)).AwaitLog(t, "store warning", "old.yaml", "allkeys-lru")

	server.Do("CONFIG", "SET", "maxmemory-policy", "noeviction")
	second.SendUntilFinal(t, fresh).WantFresh(t, 201)
	m.WantExecutions(t, 2)
}

// A full store is a reason to migrate, so it must not stop the migration.
func TestFullOldStoreAllowsNewKeys(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	m := addIdentity(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RedisStore(t))
	first, old := harness.Start(t, m.step1(t)), payment("/pay")
	res := first.Send(t, old).WantFresh(t, 201)
	server.Do("CONFIG", "SET", "maxmemory", "1")
	first.Send(t, payment("/pay")).WantRejected(t, 503, "store_unavailable")
	first.Kill()

	second := harness.Start(t, m.step2(t))
	second.Send(t, old).WantReplayOf(t, res)
	second.SendAndReplay(t, payment("/pay"), 201)
	m.WantExecutions(t, 2)
}

func TestDataLossInOtherStore(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	m := addIdentity(t, harness.RedisStoreAt(server.Addr(), harness.StoreTimeout), harness.RedisStore(t))
	harness.Start(t, m.step1(t)).Stop()
	markers := func() int { return len(server.Client().Keys(t.Context(), "*.marker.*").Val()) }
	before := markers()
	p := harness.StartWithControl(t, m.step2(t))
	harness.Eventually(t, "a marker in the old store", func() bool { return markers() > before })

	server.Do("FLUSHALL")
	p.AwaitLog(t, "store lost data", "old.yaml")
	awaitCondition(t, p, "data_loss", "redis store of old.yaml: ")
	p.AwaitMetrics(t, map[string]float64{"store_data_loss_total": 1, "store_data_loss_unacknowledged": 1})
	p.SendUntilFinal(t, payment("/pay")).WantFresh(t, 201)

	run(t, []string{"keys", "acknowledge-loss", "-c", p.ConfigFile}, 0)
	p.AwaitMetrics(t, map[string]float64{"store_data_loss_unacknowledged": 0})
	if all := conditions(t, p); slices.ContainsFunc(all, func(c condition) bool { return c.Code == "data_loss" }) {
		t.Errorf("got conditions %q after the acknowledgment", all)
	}
}

// An instance keeps serving for drain_delay, so the other store's last check before SIGTERM must not be final.
func TestOtherStoreIsCheckedWhileDraining(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, harness.RedisStore(t), harness.RedisStore(t))
	shim := newShim(t, m.next.Store.Addr)
	listen(t, shim)
	m.next.Store, m.old.Server = m.next.Store.Via(shim.Addr(), harness.StoreTimeout), "drain_delay: 5m"
	p := harness.StartWithControl(t, m.step1(t))
	defer p.Kill()
	shim.Refuse()
	shim.Cut()
	awaitCondition(t, p, "store", "new.yaml")
	p.Terminate()
	awaitCondition(t, p, "draining", "")
	listen(t, shim)
	p.SendUntilFinal(t, payment("/pay")).WantFresh(t, 201)
}

// If the old store forgets a key, its retry follows the new file, and the service cannot recognize it.
func TestLostKeyGetsAnotherOperationID(t *testing.T) {
	t.Parallel()
	const route = "  - {name: payments, path: /pay, on_unknown_outcome: resend"
	m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t), route+"}", route+", identity_header: X-Account}")
	ids := make(chan string, 2)
	m.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		ids <- r.Header.Get("Idempotency-Operation")
		harness.Created(w, r)
	})
	first, second := m.startSteps(t)
	req := payment("/pay")
	first.Send(t, req).WantFresh(t, 201)
	original := <-ids
	harness.SharedRedis(t).Client(t).Del(t.Context(), m.old.Store.Prefix+original)

	second.Send(t, req).WantFresh(t, 201)
	if retried := <-ids; retried == original {
		t.Errorf("the retry kept the operation ID %s, so the exception is no longer needed", original)
	}
	run(t, []string{"validate", write(t, "idemproxy.yaml", m.step2(t))}, 0, "a store forgets a key whose operation ID differs")
}
