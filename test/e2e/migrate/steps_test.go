package migrate

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Each route has one kind of change, except for the first.
const (
	routesBefore = `
  - {name: same, path: /same}
  - {name: identity, path: /identity}
  - {name: derived, path: /derived, missing_header: derive, key_from: [{json: /id}]}
  - {name: before, path: /renamed, scope_by_route: true}`
	routesAfter = `
  - {name: same, path: /same}
  - {name: identity, path: /identity, identity_header: X-Account}
  - {name: derived, path: /derived, missing_header: derive, key_from: [{json: /event}]}
  - {name: after, path: /renamed, scope_by_route: true}`
)

// payments returns a new request for each of routesBefore.
func payments() []harness.Request {
	derived := payment("/derived")
	derived.Key = ""
	return []harness.Request{payment("/same"), payment("/identity"), derived, payment("/renamed")}
}

// executeAll executes payments on p, and returns a function that checks that instances replay them.
func executeAll(t *testing.T, p *harness.Proxy) (wantReplayed func(instances ...*harness.Proxy)) {
	t.Helper()
	requests, responses := payments(), []*harness.Response{}
	for _, req := range requests {
		responses = append(responses, p.Send(t, req).WantFresh(t, 201))
	}
	return func(instances ...*harness.Proxy) {
		t.Helper()
		for _, p := range instances {
			for i, req := range requests {
				p.Send(t, req).WantReplayOf(t, responses[i])
			}
		}
	}
}

func TestEveryStepReplaysItsNeighbors(t *testing.T) {
	t.Parallel()
	for name, stores := range map[string][2]func(*testing.T) harness.Store{
		"store":  {harness.RedisStore, harness.PostgresStore},
		"prefix": {harness.PostgresStore, harness.PostgresStore},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, stores[0](t), stores[1](t), routesBefore, routesAfter)
			before := harness.Start(t, m.old)
			fromBefore := executeAll(t, before)
			first := harness.Start(t, m.step1(t))
			fromFirst := executeAll(t, first)
			fromBefore(first)
			fromFirst(before)
			before.Stop()

			checkStore(t, m.step2(t), 0)
			second := harness.Start(t, m.step2(t))
			fromSecond := executeAll(t, second)
			fromBefore(second)
			fromFirst(second)
			fromSecond(first, second)
			m.WantExecutions(t, 3*len(payments()))
			for range 8 {
				for _, req := range payments() {
					sendConcurrently(t, m, req, first, second)
				}
			}
			wantNoWarning(t, first)

			after := harness.Start(t, m.next)
			fromSecond(after)
			executeAll(t, after)(second)
			wantNoWarning(t, second)
		})
	}
}

// sendConcurrently sends duplicates of req to both instances. All of them may back off, but a retry then executes.
func sendConcurrently(t *testing.T, m *migration, req harness.Request, a, b *harness.Proxy) {
	t.Helper()
	for _, pending := range []harness.Pending{a.SendAsync(req), b.SendAsync(req), b.SendAsync(req), a.SendAsync(req)} {
		if res := pending.Wait(t); res.Status != 201 {
			res.WantRejected(t, 409, "in_progress")
		}
	}
	responses := harness.SendToEach(t, req, a, b)
	responses[1].WantEqual(t, responses[0], harness.ReplayHeader)
	m.WantBodyExecutions(t, req.Body, 1)
}

// The claim of one instance is delayed until the other has executed the request, so only the second read
// can prevent the duplicate.
func TestClaimBacksOffIfKeyAppearsInOtherStore(t *testing.T) {
	t.Parallel()
	for delayed, name := range []string{"step 1", "step 2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m, g := addIdentity(t, harness.RedisStore(t), harness.RedisStore(t)), harness.NewGate(t)
			var armed atomic.Bool
			shim := newShim(t, m.old.Store.Addr)
			shim.OnRequest = func(data []byte) bool {
				if harness.IsClaimSwap(data) && armed.Swap(false) {
					g.Wait()
				}
				return true
			}
			listen(t, shim)
			steps := []harness.Config{m.step1(t), m.step2(t)}
			steps[delayed].Store = steps[delayed].Store.Via(shim.Addr(), harness.Timeout)
			instances := []*harness.Proxy{harness.Start(t, steps[0]), harness.Start(t, steps[1])}

			req := payment("/pay")
			armed.Store(true)
			pending := instances[delayed].SendAsync(req)
			g.AwaitArrival(t)
			first := instances[1-delayed].Send(t, req).WantFresh(t, 201)
			g.Open()
			pending.Wait(t).WantRejected(t, 409, "in_progress")
			for _, res := range harness.SendToEach(t, req, instances...) {
				res.WantReplayOf(t, first)
			}
			m.WantExecutions(t, 1)
			harness.Eventually(t, "the claim to be rolled back", func() bool {
				return len(keysIn(t, steps[delayed].Store)) == 0
			})
		})
	}
}

// keysIn returns the Redis keys of s, other than bookkeeping entries.
func keysIn(t *testing.T, s harness.Store) []string {
	t.Helper()
	keys, err := harness.SharedRedis(t).Client(t).Keys(t.Context(), s.Prefix+"[^.]*").Result()
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

func fileStore(t *testing.T) harness.Store {
	return harness.FileStoreAt(filepath.Join(t.TempDir(), "keys.db"))
}

// unusedPostgresStore returns an empty store whose table exists. validate does not create the table, and
// another test may not have yet.
func unusedPostgresStore(t *testing.T) harness.Store {
	t.Helper()
	_, p := harness.StartWithUpstream(t, harness.PostgresStore(t), harness.Created, harness.PaymentsRoute)
	p.Stop()
	return harness.PostgresStore(t)
}

func TestFileStoreSkipsStep1(t *testing.T) {
	t.Parallel()
	m := newMigration(t, fileStore(t), harness.PostgresStore(t), routesBefore, routesAfter)
	before := harness.Start(t, m.old)
	fromBefore := executeAll(t, before)
	held := m.lose(t, before, payment("/identity"))
	checkStore(t, m.step2(t), 0, "was not checked") // the file is locked
	before.Stop()
	checkStore(t, m.step2(t), 0)

	second := harness.Start(t, m.step2(t))
	fromBefore(second)
	second.Send(t, held).WantRejected(t, 409, "outcome_unknown")
	fromSecond := executeAll(t, second)
	wantNoWarning(t, second)

	back := harness.Start(t, m.step1(t))
	fromBefore(back)
	fromSecond(back)
	m.WantExecutions(t, 2*len(payments())+1)
}

const noTrace = "no trace of earlier use"

func TestMistypedOldFileIsAnError(t *testing.T) {
	t.Parallel()
	for name, unused := range map[string]func(*testing.T) harness.Store{"file": fileStore, "redis": harness.RedisStore, "postgres": unusedPostgresStore} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := addIdentity(t, unused(t), harness.RedisStore(t)).step2(t)
			for range 2 { // a failed start must not leave a trace
				checkStore(t, cfg, 2, "migrate.from", name+" store of old.yaml", noTrace)
				wantNoStart(t, cfg, 2, "migrate.from", name+" store of old.yaml", noTrace)
			}
		})
	}
}

func TestMistypedOldStoreIsUnreachableAtStartup(t *testing.T) {
	t.Parallel()
	unused := harness.RedisStore(t)
	shim := newShim(t, unused.Addr)
	m := addIdentity(t, unused.Via(shim.Addr(), harness.StoreTimeout), harness.RedisStore(t))
	cfg := m.step2(t)
	cfg.SkipReadyWait = true
	p := harness.StartWithControl(t, cfg)
	p.Send(t, payment("/pay")).WantRejected(t, 503, "store_unavailable")

	listen(t, shim)
	client := harness.SharedRedis(t).Client(t)
	harness.Eventually(t, "a count of the empty store", func() bool {
		return strings.HasSuffix(client.Get(t.Context(), m.next.Store.Prefix+".census.total").Val(), "{}")
	})
	awaitCondition(t, p, "store", "old.yaml: the store has "+noTrace)
	p.Send(t, payment("/pay")).WantRejected(t, 503, "store_unavailable")
	m.WantExecutions(t, 0)
	if status := p.Probe("/readyz"); status != 503 {
		t.Errorf("/readyz: got status %d, want 503", status)
	}
	if all := fmt.Sprint(conditions(t, p)); strings.Contains(all, "remove migrate") {
		t.Errorf("the conditions say that the migration has finished: %s", all)
	}
	if _, ok := p.Metrics(t)[`idemproxy_migration_keys{state="all"}`]; ok {
		t.Error("the gauge says that the migration has finished")
	}
	p.Stop()
	wantNoStart(t, cfg, 2, noTrace)
}

func TestDrainedOldStoreIsNoError(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, harness.RedisStore(t), harness.RedisStore(t))
	first, second := m.startSteps(t)
	first.Stop()
	// Everything in the old store expires, including its key settings, except for the entries that running instances renew.
	client := harness.SharedRedis(t).Client(t)
	for _, key := range client.Keys(t.Context(), m.old.Store.Prefix+"*").Val() {
		if !strings.Contains(key, ".migration.") && !strings.Contains(key, ".probe.") && !strings.Contains(key, ".marker.") {
			client.Del(t.Context(), key)
		}
	}
	req := payment("/pay")
	res := second.SendAndReplay(t, req, 201)
	checkStore(t, m.step2(t), 0)
	second.Restart()
	second.Send(t, req).WantReplayOf(t, res)
	second.SendAndReplay(t, payment("/pay"), 201)
	awaitCondition(t, second, "migration", "old.yaml: no keys left; remove migrate")
	if keys, ok := second.Metrics(t)[`idemproxy_migration_keys{state="all"}`]; !ok || keys != 0 {
		t.Errorf("got a gauge of %v keys (present: %v), want 0", keys, ok)
	}
	wantNoWarning(t, second.Proxy)
	checkStore(t, m.next, 0)
}

func TestEarlyStep3IsReported(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, fileStore(t), harness.RedisStore(t))
	before := harness.Start(t, m.old)
	before.Send(t, payment("/pay")).WantFresh(t, 201)
	before.Stop()
	awaitCondition(t, harness.StartWithControl(t, m.step2(t)), "migration", "1 keys")

	checkStore(t, m.next, 2, unfinished, "file store")
	harness.Start(t, m.next).AwaitLog(t, unsafeWarning, unfinished)
}

const noStep1 = "step 1 has not run"

// awaitKeySettings waits until an instance with the old file has left its trace.
func (m *migration) awaitKeySettings(t *testing.T) {
	t.Helper()
	changed := m.old
	changed.Routes = harness.AccountPaymentsRoute
	file := write(t, "idemproxy.yaml", changed)
	harness.Eventually(t, "the key settings to be stored", func() bool {
		exit, _, _ := harness.Run(t, "validate", "--check-store", file)
		return exit == 2
	})
}

func TestSkippedStep1IsReported(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, harness.RedisStore(t), unusedPostgresStore(t))
	req := payment("/pay")
	res := harness.Start(t, m.old).Send(t, req).WantFresh(t, 201)
	m.awaitKeySettings(t)
	checkStore(t, m.step2(t), 2, "migrate.from", noStep1)

	second := harness.Start(t, m.step2(t))
	second.AwaitLog(t, `"warn"`, unsafeWarning, noStep1)
	second.Send(t, req).WantReplayOf(t, res)
	checkStore(t, m.step2(t), 2, noStep1) // step 2 does not vouch for itself

	harness.Start(t, m.step1(t))
	checkStore(t, m.step2(t), 0)
}

func TestFilesEditedAfterStep1AreReported(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, harness.RedisStore(t), harness.RedisStore(t))
	harness.Start(t, m.step1(t))
	m.awaitKeySettings(t)
	edited := func(edit func(*migration)) harness.Config {
		changed := *m
		edit(&changed)
		return changed.step2(t)
	}
	otherIdentity := edited(func(m *migration) { m.next.Routes = "  - {name: payments, path: /pay, identity_header: X-User}" })
	checkStore(t, otherIdentity, 2, noStep1)
	checkStore(t, edited(func(m *migration) { m.next.Store = harness.RedisStore(t) }), 2, noStep1)
	for _, routes := range []string{harness.AccountPaymentsRoute, "  - {name: payments, path: /mistyped}"} {
		checkStore(t, edited(func(m *migration) { m.old.Routes = routes }), 2, "old.yaml", "restore the routes that were running")
	}
	checkStore(t, edited(func(m *migration) { m.next.Defaults = "lease: 1m" }), 0)
	harness.Start(t, otherIdentity).AwaitLog(t, unsafeWarning, noStep1)
}

func TestEachStepNeedsARestart(t *testing.T) {
	t.Parallel()
	m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t), harness.PaymentsRoute, harness.PaymentsRoute+"\n  - {name: refunds, path: /refund}")
	p := harness.Start(t, m.old)
	reload := func(cfg harness.Config) {
		t.Helper()
		rejected := p.Metric(t, `idemproxy_config_reloads_total{result="rejected"}`)
		p.Reconfigure(t, cfg)
		p.Reload()
		p.AwaitReloads(t, "rejected", rejected+1)
		p.AwaitLog(t, "another step of a migration")
		req := payment("/refund") // only the new file guards it
		p.Send(t, req).WantFresh(t, 201)
		p.Send(t, req).WantFresh(t, 201)
	}
	reload(m.step2(t))
	p.Reconfigure(t, m.step1(t))
	p.Reload()
	p.AwaitLog(t, "changed settings require a restart", "migrate")
	p.Restart()
	reload(m.step2(t))
	p.Stop()
	p.Reconfigure(t, m.step1(t))
	p.Relaunch()
	reload(m.next)
}
