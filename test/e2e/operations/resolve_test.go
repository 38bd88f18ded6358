package operations

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// runResolve runs "idemproxy keys resolve" with p's configuration file and returns its output.
func runResolve(t *testing.T, p *harness.Proxy, flags ...string) string {
	t.Helper()
	out, err := harness.Command(append([]string{"keys", "resolve", "-c", p.ConfigFile}, flags...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("keys resolve %q: %v\n%s", flags, err, out)
	}
	return string(out)
}

// The upstream drops the connection, so an operator has to decide whether the request was executed.
// After "keys resolve", a retry gets the response that the operator supplied. If the operator
// resolved the key as not executed, the retry is executed instead.
func TestResolveCommand(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.DropConnection())
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: strings.ReplaceAll(harness.AccountPaymentsRoute, "}", ", replay_scope_headers: [Authorization]}")})
		executed := harness.Request{Key: harness.NewKey(), Body: "did", Header: []string{"X-Account: account-0123456789", "Authorization: Bearer secret-0123456789"}}
		notExecuted := executed
		notExecuted.Key, notExecuted.Body = harness.NewKey(), "did not"
		for _, r := range []harness.Request{executed, notExecuted} {
			p.Send(t, r).WantRejected(t, 502, "upstream_failed")
			p.Send(t, r).WantRejected(t, 409, "outcome_unknown")
		}
		up.SetHandler(harness.Created)

		const body = "{\"execution\": 1}\n\x00\xff"
		file := filepath.Join(t.TempDir(), "payment.json")
		harness.WriteFile(t, file, body)
		out := runResolve(t, p.Proxy, "--route", "payments", "--key", executed.Key, "-H", executed.Header[0],
			"--as", "201", "--body-file", file, "--response-header", "Content-Type: application/json", "--response-header", "Location: /pay/1")
		if !strings.HasPrefix(out, "resolved ") || !strings.Contains(out, "(was unknown, route payments") {
			t.Errorf("unexpected output from keys resolve: %q", out)
		}
		first := p.Send(t, executed)
		if first.Status != 201 || string(first.Body) != body || first.Get("Content-Type") != "application/json" || first.Get("Location") != "/pay/1" || first.Get(harness.ReplayHeader) != "true" {
			t.Errorf("retry got\n%s\nwant a replay of the supplied response", first)
		}
		p.Send(t, executed).WantReplayOf(t, first)
		other := executed
		other.Body = "something else"
		p.Send(t, other).WantRejected(t, 422, "key_reuse")
		other = executed
		other.Header = []string{executed.Header[0], "Authorization: Bearer another-0123456789"}
		p.Send(t, other).WantRejected(t, 409, "replay_scope")
		up.WantBodyExecutions(t, "did", 1)

		runResolve(t, p.Proxy, "--route", "payments", "--key", notExecuted.Key, "-H", executed.Header[0], "--not-executed")
		second := p.Send(t, notExecuted).WantFresh(t, 201)
		p.Send(t, notExecuted).WantReplayOf(t, second)
		up.WantBodyExecutions(t, "did not", 2)
		p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: 2})
		p.AwaitLog(t, "operator changed keys", `"action":"resolve"`, `"status":201`)
	})
}

// An instance is suspended until its lease expires, and an operator resolves the key. When the
// instance resumes, it must not overwrite the operator's record.
func TestResolveWhileHolderIsSuspended(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewRawUpstream(t, harness.RawGated(g, harness.RawCreated))
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.OutcomeRoutes(harness.ShortLease)}
		holder, other := harness.Start(t, cfg), harness.Start(t, cfg)
		req := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: "x"}
		late := holder.SendAsync(req)
		g.AwaitArrival(t)
		resume := holder.Suspend()
		harness.SendToEach(t, req, other)[0].WantRejected(t, 409, "outcome_unknown")
		runResolve(t, other, "--route", "hold", "--key", req.Key, "--as", "204")
		first := other.Send(t, req)
		g.Open()
		resume()
		late.Wait(t).WantFresh(t, 201)
		holder.AwaitMetrics(t, map[string]float64{`lost_leases_total{route="hold"}`: 1})
		for _, p := range []*harness.Proxy{holder, other} {
			if res := p.Send(t, req).WantReplayOf(t, first); res.Status != 204 || len(res.Body) > 0 {
				t.Errorf("retry got\n%s\nwant an empty 204", res)
			}
		}
		up.WantKeyExecutions(t, req.Key, 1)
	})
}

// A single call resolves several keys but skips any key that has been reused since the operator
// looked it up.
func TestResolveBatch(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.DropConnection())
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute})
		reqs := make([]harness.Request, 5)
		for i := range reqs {
			reqs[i] = harness.Request{Key: harness.NewKey(), Body: "x", Header: []string{"X-Account: account-0123456789"}}
			p.Send(t, reqs[i]).WantRejected(t, 502, "upstream_failed")
		}
		type keyVersion struct {
			Hash  string `json:"key_hash"`
			Since string `json:"since"`
		}
		hash := keyHash(t, p, reqs[0])
		resolution := struct {
			Keys        []keyVersion `json:"keys"`
			NotExecuted bool         `json:"not_executed"`
		}{NotExecuted: true}
		for _, r := range reqs {
			k := harness.DecodeControl[keyVersion](t, p.Call(t, "GET", "/api/keys/"+keyHash(t, p, r), ""), 200, "")
			resolution.Keys = append(resolution.Keys, k)
		}
		harness.DecodeControl[harness.Object](t, p.Call(t, "DELETE", "/api/keys/"+hash, ""), 200, "")
		p.Send(t, reqs[0]).WantRejected(t, 502, "upstream_failed")

		body, err := json.Marshal(resolution)
		if err != nil {
			t.Fatal(err)
		}
		done := harness.DecodeControl[struct {
			Resolved int
			Kept     []struct {
				Hash string `json:"key_hash"`
				Code string
			}
		}](t, p.Call(t, "POST", "/api/keys/resolve", string(body)), 200, "")
		if done.Resolved != 4 || len(done.Kept) != 1 || done.Kept[0].Hash != hash || done.Kept[0].Code != "key_changed" {
			t.Errorf("resolved %+v, want all but %s", done, hash)
		}
		up.SetHandler(harness.Created)
		p.Send(t, reqs[0]).WantRejected(t, 409, "outcome_unknown")
		for _, r := range reqs[1:] {
			p.Send(t, r).WantFresh(t, 201)
		}
		p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: 4, `operator_actions_total{action="purge"}`: 1})
		p.AwaitLog(t, `"action":"resolve","keys":4`, `"state":"unknown","route":"payments"`)
	})
}

// keyHash looks up the key_hash of r's key with the keys command.
func keyHash(t *testing.T, c *harness.ControlledProxy, r harness.Request) string {
	t.Helper()
	exit, stdout, stderr := harness.Run(t, "keys", "show", "-c", c.ConfigFile, "--json", "--route", "payments", "--key", r.Key, "-H", r.Header[0])
	var k harness.KeyInfo
	if err := json.Unmarshal([]byte(stdout), &k); exit != 0 || err != nil {
		t.Fatalf("keys show: exit status %d, error %v: %s", exit, err, stderr)
	}
	return k.Hash
}
