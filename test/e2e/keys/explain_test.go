package keys

import (
	"cmp"
	"encoding/json"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// explainResult returns the result that the explain command predicts for a request without a body.
func explainResult(t *testing.T, p *harness.Proxy, r harness.Request) string {
	t.Helper()
	args := []string{"explain", "--json", "-c", p.ConfigFile, "POST", cmp.Or(r.Target, "/pay")}
	for _, line := range r.Header {
		args = append(args, "-H", line)
	}
	_, stdout, stderr := harness.Run(t, args...)
	var explained struct{ Result string }
	if err := json.Unmarshal([]byte(stdout), &explained); err != nil {
		t.Fatalf("explain: %v\n%s", err, stderr)
	}
	return explained.Result
}

func TestExplainAgreesWithTheProxy(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: pay, path: /pay}
  - {name: optional, path: /optional, missing_header: pass-through}
  - {name: trial, path: /trial, mode: observe}`)
	for name, tc := range map[string]struct {
		req  harness.Request
		code string // empty if the request is forwarded
	}{
		"h2c upgrade":       {harness.Request{Header: []string{"Idempotency-Key: a", "Upgrade: h2c"}}, ""},
		"WebSocket upgrade": {harness.Request{Header: []string{"Idempotency-Key: b", "Upgrade: websocket"}}, "bad_request"},
		"disguised key":     {harness.Request{Target: "/optional", Header: []string{"Idempotency_Key: c"}}, "bad_request"},
		"observe":           {harness.Request{Target: "/trial"}, ""},
		"invalid target":    {harness.Request{Target: `/a\b`}, "bad_request"},
		"double slash":      {harness.Request{Target: "//pay/"}, "missing_key"},
	} {
		result := explainResult(t, p, tc.req)
		if got := harness.ParseProblem(p.Send(t, tc.req)).Code; got != tc.code {
			t.Errorf("%s: proxy returned code %q, want %q", name, got, tc.code)
		}
		if strings.HasPrefix(result, "is rejected: "+tc.code) != (tc.code != "") {
			t.Errorf("%s: explain printed %q, want code %q", name, result, tc.code)
		}
	}
	up.WantExecutions(t, 2)
}

func TestObserveReportsKeysInTrailers(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /pay, mode: observe, missing_header: pass-through}`)
	const body = "1\r\nx\r\n0\r\nIdempotency-Key: k\r\n\r\n"
	p.Send(t, harness.Request{Key: harness.NewKey(), Unframed: true, Body: body, Header: []string{"Transfer-Encoding: chunked"}}).WantFresh(t, 201)
	p.Send(t, harness.Request{Unframed: true, Body: body, Header: []string{"Transfer-Encoding: chunked", "Trailer: Idempotency-Key"}}).WantFresh(t, 201)
	p.AwaitObserved(t, "bad_request", 2)
	up.WantExecutions(t, 2)
}
