package operations

import (
	"encoding/csv"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

const referenceRoute = `  - {name: payments, path: /payments, reference: {header: X-Order}}`

// An export is a table of unknown outcomes that a test fills in like an operator.
type export [][]string

// exportKeys exports the unknown outcomes and recorded errors.
func exportKeys(t *testing.T, p *harness.ControlledProxy) export {
	t.Helper()
	out, err := harness.Command("keys", "list", "-c", p.ConfigFile, "--failed", "--csv").Output()
	if err != nil {
		t.Fatal(err)
	}
	table, err := csv.NewReader(strings.NewReader(string(out))).ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// mark fills in the outcome and response columns of the row that has the given reference.
func (e export) mark(reference string, cells ...string) {
	column := slices.Index(e[0], "reference")
	row := slices.IndexFunc(e, func(row []string) bool { return row[column] == reference })
	copy(e[row][slices.Index(e[0], "outcome"):], cells)
}

// resolve saves the table as a spreadsheet would, resolves it, and returns the command's output.
func (e export) resolve(t *testing.T, p *harness.ControlledProxy, wantExit int, flags ...string) string {
	t.Helper()
	var file strings.Builder
	w := csv.NewWriter(&file)
	w.UseCRLF = true
	if err := w.WriteAll(e); err != nil {
		t.Fatal(err)
	}
	return resolveFile(t, p, "\uFEFF"+file.String(), wantExit, flags...)
}

func resolveFile(t *testing.T, p *harness.ControlledProxy, file string, wantExit int, flags ...string) string {
	t.Helper()
	cmd := harness.Command(append([]string{"keys", "resolve", "-c", p.ConfigFile, "--from-file", "-"}, flags...)...)
	cmd.Stdin = strings.NewReader(file)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != wantExit {
		t.Fatalf("keys resolve: got error %v, want exit code %d\n%s", err, wantExit, out)
	}
	return string(out)
}

func orderRequest(reference string) harness.Request {
	return harness.Request{Target: "/payments", Key: "key-" + reference, Body: reference, Header: []string{"X-Order: " + reference}}
}

func wantOutput(t *testing.T, out string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(out, part) {
			t.Errorf("output lacks %q:\n%s", part, out)
		}
	}
}

// An operator exports the unknown outcomes, marks each row, and applies the file.
func TestResolveFromFile(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.DropConnection())
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: referenceRoute})
		for _, reference := range []string{"=free", "lost", "found", "changed", "unsure"} {
			p.Send(t, orderRequest(reference)).WantRejected(t, 502, "upstream_failed")
		}
		table := exportKeys(t, p)
		table.mark("'=free", "not-executed")
		table.mark("changed", "not-executed")
		table.mark("lost", "executed")
		table.mark("found", "executed", "201", "Content-Type: application/json\nLocation: /pay/1", `{"id": 1, "a": "b"}`)
		table.mark("unsure", "maybe")
		wantOutput(t, table.resolve(t, p, 2), "nothing was changed", "outcome: must be")
		table.mark("unsure", "")
		wantOutput(t, table.resolve(t, p, 0, "--dry-run"), "4 would be resolved, 0 skipped, 1 unmarked")
		if n := len(p.ListKeys(t, "state=unknown")); n != 5 {
			t.Fatalf("got %d unknown outcomes after an invalid file and a dry run, want 5", n)
		}

		runResolve(t, p.Proxy, "--key", orderRequest("changed").Key, "--not-executed")
		p.Send(t, orderRequest("changed")).WantRejected(t, 502, "upstream_failed")
		wantOutput(t, table.resolve(t, p, 1), "resolved: not executed\n", "resolved: executed, response lost\n",
			"resolved: executed, response 201\n", "skipped: the key has changed", " unmarked\n", "3 resolved, 1 skipped, 1 unmarked")

		up.SetHandler(harness.Created)
		p.Send(t, orderRequest("=free")).WantFresh(t, 201)
		wantOutput(t, table.resolve(t, p, 1), "0 resolved, 4 skipped")
		p.Send(t, orderRequest("lost")).WantRejected(t, 409, "response_not_stored")
		p.Send(t, orderRequest("changed")).WantRejected(t, 409, "outcome_unknown")
		p.Send(t, orderRequest("unsure")).WantRejected(t, 409, "outcome_unknown")
		if res := p.Send(t, orderRequest("found")); res.Status != 201 || string(res.Body) != `{"id": 1, "a": "b"}` || res.Get("Location") != "/pay/1" {
			t.Errorf("retry got\n%s\nwant the response from the file", res)
		}
		for body, n := range map[string]int{"=free": 2, "lost": 1, "found": 1, "changed": 2, "unsure": 1} {
			up.WantBodyExecutions(t, body, n)
		}
		p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: 4})
		p.AwaitLog(t, "operator changed keys", `"outcome":"not-executed"`)
		p.AwaitLog(t, "operator changed keys", `"outcome":"executed"`)
	})
}

// Recorded errors are resolved in the same file as unknown outcomes.
func TestResolveRecordedErrors(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: referenceRoute, Defaults: "error_if: [{json: /error}]"})
		fail := func(reference string, status int) *harness.Response {
			up.SetHandler(harness.Text(status, `{"error": "failed"}`))
			defer up.SetHandler(harness.Created)
			return p.Send(t, orderRequest(reference)).WantFresh(t, status)
		}
		for reference, status := range map[string]int{"free": 200, "ran": 200, "denied": 403, "crashed": 500, "unknown": 502, "again": 500, "repaired": 500} {
			fail(reference, status)
		}
		declined := fail("declined", 402)
		p.Send(t, orderRequest("paid")).WantFresh(t, 201)
		harness.DecodeControl[harness.Object](t, p.Call(t, "DELETE", "/api/keys?failed=true", ""), 400, "bad_request")
		harness.DecodeControl[harness.Object](t, p.Call(t, "GET", "/api/keys?failed=false", ""), 400, "bad_request")

		table := exportKeys(t, p)
		var causes []string
		for _, row := range table[1:] {
			causes = append(causes, row[slices.Index(table[0], "cause")])
		}
		if got := strings.Join(slices.Sorted(slices.Values(causes)), ","); got != "200 error_if,200 error_if,402,403,500,500,500,gateway" {
			t.Fatalf("got the causes %s", got)
		}
		table.mark("ran", "executed", "201")
		wantOutput(t, table.resolve(t, p, 2), "nothing was changed", "a server error or a decline can't be replaced with a response")
		table.mark("ran", "executed", "")
		for _, reference := range []string{"free", "denied", "crashed", "unknown", "again", "repaired"} {
			table.mark(reference, "not-executed")
		}

		// Two keys change after the export: one gets the same error again, and the other succeeds.
		for _, reference := range []string{"again", "repaired"} {
			p.PurgeKeys(t, "reference="+reference)
		}
		again, repaired := fail("again", 500), p.Send(t, orderRequest("repaired")).WantFresh(t, 201)
		wantOutput(t, table.resolve(t, p, 1), "skipped: the key has changed", "skipped: the key has a recorded response", "5 resolved, 2 skipped, 1 unmarked")
		p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: 5})

		for _, reference := range []string{"free", "denied", "crashed", "unknown"} {
			p.Send(t, orderRequest(reference)).WantFresh(t, 201)
		}
		wantOutput(t, table.resolve(t, p, 1), "0 resolved, 7 skipped")
		p.Send(t, orderRequest("ran")).WantRejected(t, 409, "response_not_stored")
		p.Send(t, orderRequest("declined")).WantReplayOf(t, declined)
		p.Send(t, orderRequest("again")).WantReplayOf(t, again)
		p.Send(t, orderRequest("repaired")).WantReplayOf(t, repaired)
		up.WantExecutions(t, 9+2+4)
	})
}

// The control API resolves a recorded error only as it was listed, and never with a response. A
// stranger can create a 400 with another client's reference at any time.
func TestRecordedErrorGetsNoResponse(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Text(400, "invalid"))
	p := harness.StartWithControl(t, harness.Config{UpstreamURL: up.URL, Routes: referenceRoute})
	first := p.Send(t, orderRequest("victim")).WantFresh(t, 400)
	row := exportKeys(t, p)[1]
	names := strings.NewReplacer("KEY", fmt.Sprintf(`"key_hash": %q`, strings.TrimPrefix(row[0], "'")), "SINCE", fmt.Sprintf(`"since": %q`, row[1]))
	for body, status := range map[string]int{
		`{"keys": [{KEY, SINCE, "cause": "400"}], "response": {"status": 201}}`:                   400,
		`{"keys": [{KEY, SINCE, "cause": "400", "response": {"status": 201}}], "executed": true}`: 400,
		`{"keys": [{KEY, "cause": "400"}], "not_executed": true}`:                                 400,
		`{"keys": [{KEY, SINCE, "cause": "500"}], "not_executed": true}`:                          409,
		`{"keys": [{KEY, SINCE}], "response": {"status": 201}}`:                                   409,
		`{"keys": [{KEY}], "not_executed": true, "force": true}`:                                  409,
	} {
		if res := p.Call(t, "POST", "/api/keys/resolve", names.Replace(body)); res.Status != status {
			t.Errorf("%s: got %s, want %d", body, res, status)
		}
	}
	p.Send(t, orderRequest("victim")).WantReplayOf(t, first)
}

// A large file is applied in batches that the control API accepts and the audit log can hold.
func TestResolveFromLargeFile(t *testing.T) {
	const rows = 1000
	harness.ForLocalAndSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.DropConnection())
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: referenceRoute})
		for i := range rows {
			p.Send(t, orderRequest(strconv.Itoa(i))).WantRejected(t, 502, "upstream_failed")
		}
		table := exportKeys(t, p)
		outcomes := [][]string{{"not-executed"}, {"executed"}, {"executed", "201", "", fmt.Sprintf("%x", harness.RandomBody(1, 16<<10))}}
		for i := range rows {
			table.mark(strconv.Itoa(i), outcomes[i%len(outcomes)]...)
		}
		start := time.Now()
		wantOutput(t, table.resolve(t, p, 0), fmt.Sprintf("processed %d of %[1]d marked rows", rows), fmt.Sprint(rows, " resolved, 0 skipped"))
		t.Logf("resolved %d rows in %v", rows, time.Since(start))
		if unknown, completed := len(p.ListKeys(t, "state=unknown")), len(p.ListKeys(t, "state=completed")); unknown != 0 || completed != rows*2/3 {
			t.Errorf("got %d unknown and %d completed keys, want 0 and %d", unknown, completed, rows*2/3)
		}
		p.AwaitMetrics(t, map[string]float64{`operator_actions_total{action="resolve"}`: rows})
	})
}

// The control API finds a derived key by its reference, and resolves a key whose response is lost.
func TestResolveDerivedKey(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.DropConnection())
	p := harness.StartWithControl(t, harness.Config{
		UpstreamURL: up.URL,
		Routes:      `  - {name: payments, path: /payments, reference: {header: X-Order}, missing_header: derive, key_from: [{header: X-Order}]}`,
	})
	derived := harness.Request{Target: "/payments", Body: "derived", Header: []string{"X-Order: 17"}}
	p.Send(t, derived).WantRejected(t, 502, "upstream_failed")
	p.Send(t, harness.Request{Target: "/payments", Key: "17"}).WantRejected(t, 502, "upstream_failed")
	found := p.ListKeys(t, "reference=17")
	if len(found) != 1 {
		t.Fatalf("got %v, want one key", found)
	}
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/api/keys/resolve", `{"executed": true, "keys": [{"key_hash": "`+found[0].Hash+`"}]}`), 200, "")
	p.Send(t, derived).WantRejected(t, 409, "response_not_stored")
	up.WantBodyExecutions(t, "derived", 1)
}
