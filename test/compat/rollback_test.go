package compat

import (
	"fmt"
	"path/filepath"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests what 0.3.0 does with the entries of this version, whose data it cannot decode.
// CHANGELOG.md describes the same behavior.

const failOpenWebhook = `preset: webhook, key_from: [{json: /id}], on_store_failure: pass-through`

func wantUnreadable(t *testing.T, res *harness.Response) {
	t.Helper()
	res.WantRejected(t, 503, "record_unreadable")
}

// TestNewEntriesAreNotExecuted covers the settings under which a request can be forwarded although its key exists.
func TestNewEntriesAreNotExecuted(t *testing.T) {
	const routes = sharedRoutes + `
  - {name: open, path: /open, on_store_failure: pass-through}
  - {name: webhook, path: /webhook, ` + failOpenWebhook + `, in_flight: reject, in_flight_status: 409}
  - {name: form, path: /form, ` + formPreset + `, identity_header: X-Account, in_flight: reject}`
	forEachStore(t, routes, func(t *testing.T, p pair) {
		for _, name := range []string{"pay", "open", "release", "resend", "reconcile", "webhook", "form"} {
			t.Run(name, func(t *testing.T) {
				req := request("/" + name)
				running, gate := p.begin(t, p.current, req)
				p.old.Send(t, req).WantRejected(t, 409, "in_progress")
				gate.Open()
				running.Wait(t).WantFresh(t, 201)
				wantUnreadable(t, p.old.Send(t, req))
				p.up.WantBodyExecutions(t, req.Body, 1)

				if name == "release" || name == "webhook" {
					return // see TestCrashedClaims
				}
				req = p.lose(t, p.current, request("/"+name))
				p.old.Send(t, req).WantRejected(t, 409, "outcome_unknown")
				p.up.WantBodyExecutions(t, req.Body, 1)
			})
		}
		t.Run("wait", func(t *testing.T) {
			req := request("/wait")
			running, gate := p.begin(t, p.current, req)
			waiting := p.old.SendAsync(req)
			p.old.AwaitMetricAtLeast(t, `waiting{route="waiting"}`, 1)
			gate.Open()
			running.Wait(t).WantFresh(t, 201)
			wantUnreadable(t, waiting.Wait(t))
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
		t.Run("pause", func(t *testing.T) {
			req := request("/open")
			p.current.Send(t, req).WantFresh(t, 201)
			wantOK(t, p.old.Call(t, "POST", "/pause?for=1s", ""))
			wantUnreadable(t, p.old.Send(t, req))
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
	})
}

// A webhook delivery that matches its route only leniently is unguarded, unless its key has a record. With
// pass-through, 0.3.0 takes an unreadable record for a store failure, and forwards such a delivery.
func TestLenientWebhookMatch(t *testing.T) {
	const routes = `
  - {name: closed, path: /closed, preset: webhook, key_from: [{json: /id}]}
  - {name: open, path: /open, ` + failOpenWebhook + `}`
	forEachStore(t, routes, func(t *testing.T, p pair) {
		for target, executions := range map[string]int{"/closed": 1, "/open": 2} {
			req := event(target)
			p.current.Send(t, req).WantFresh(t, 201)
			p.current.Send(t, at(target+"/", req))
			p.up.WantBodyExecutions(t, req.Body, 1)
			p.old.Send(t, at(target+"/", req))
			p.up.WantBodyExecutions(t, req.Body, executions)
		}
	})
}

func TestNewHopsAreNotExecuted(t *testing.T) {
	forEachStore(t, sharedRoutes, func(t *testing.T, p pair) {
		req := request("/hops/2")
		p.current.Send(t, req).WantFresh(t, 307)
		wantUnreadable(t, p.old.Send(t, at("/hops/3", req)))
		p.up.WantBodyExecutions(t, req.Body, 1)

		// In a chain that 0.3.0 began, it cannot see beyond the first hop of this version.
		req = request("/hops/1")
		first := p.old.Send(t, req).WantFresh(t, 307)
		p.current.SendAndReplay(t, at("/hops/2", req), 307)
		p.current.SendAndReplay(t, at("/hops/3", req), 201)
		p.old.Send(t, req).WantReplayOf(t, first)
		wantUnreadable(t, p.old.Send(t, at("/hops/2", req)))
		p.old.Send(t, at("/hops/3", req)).WantRejected(t, 422, "key_reuse")
		p.up.WantBodyExecutions(t, req.Body, 3)
	})
}

func TestNewEntriesAreNotExecutedDuringMigration(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, serve)
	from := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Defaults: "on_store_failure: pass-through"}
	to := from
	to.Store = harness.PostgresStore(t)
	write := func(cfg harness.Config) string {
		file := filepath.Join(t.TempDir(), "other.yaml")
		harness.WriteFile(t, file, cfg.YAML("127.0.0.1:1", "127.0.0.1:2"))
		return file
	}
	from.Migrate, to.Migrate = fmt.Sprintf("to: %q", write(to)), fmt.Sprintf("from: %q", write(from))
	from.Binary = oldBinary()
	p := pair{up, harness.StartWithControl(t, from), harness.StartWithControl(t, to)}

	onOld, onCurrent := payment(), payment()
	first := p.old.Send(t, onOld).WantFresh(t, 201)
	p.current.Send(t, onOld).WantReplayOf(t, first)
	p.current.Send(t, onCurrent).WantFresh(t, 201)
	wantUnreadable(t, p.old.Send(t, onCurrent))
	p.old.Send(t, p.lose(t, p.current, payment())).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 3)
}

func TestOldVersionAdministersNewEntries(t *testing.T) {
	forEachStore(t, sharedRoutes, func(t *testing.T, p pair) {
		completed, unknown := payment(), p.lose(t, p.current, payment())
		first := p.current.Send(t, completed).WantFresh(t, 201)
		if keys := p.old.ListKeys(t, "state=unreadable"); len(keys) != 1 {
			t.Errorf("got unreadable keys %+v, want one", keys)
		}
		for _, filter := range []string{"state=completed", "route=payments", "older_than=1ms"} {
			if n := p.old.PurgeKeys(t, filter); n != 0 {
				t.Errorf("a purge with %s removed %d keys, want 0", filter, n)
			}
		}
		p.current.Send(t, completed).WantReplayOf(t, first)

		harness.DecodeControl[harness.Object](t, resolveOnlyUnknown(t, p.old, `"executed": true`), 503, "record_unreadable")
		p.old.Send(t, unknown).WantRejected(t, 409, "outcome_unknown")
		p.up.WantExecutions(t, 2)
		wantOK(t, resolveOnlyUnknown(t, p.old, `"not_executed": true`))
		p.old.SendAndReplay(t, unknown, 201)
	})
}
