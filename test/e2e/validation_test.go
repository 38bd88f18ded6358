package e2e

import (
	"cmp"
	"encoding/json"
	"strings"
	"testing"
)

// explainResult returns the result that the explain command predicts for a request without a body.
func (p *proxy) explainResult(t *testing.T, r request) string {
	t.Helper()
	args := []string{"explain", "--json", "-c", p.file, "POST", cmp.Or(r.target, "/pay")}
	for _, line := range r.header {
		args = append(args, "-H", line)
	}
	_, stdout, stderr := once(t, args...)
	var explained struct{ Result string }
	if err := json.Unmarshal([]byte(stdout), &explained); err != nil {
		t.Fatalf("explain: %v\n%s", err, stderr)
	}
	return explained.Result
}

func TestExplainAgreesWithTheProxy(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: pay, path: /pay}
  - {name: optional, path: /optional, missing_header: pass-through}
  - {name: trial, path: /trial, mode: observe}`)
	for name, tc := range map[string]struct {
		req  request
		code string // empty if the request is forwarded
	}{
		"h2c upgrade":       {request{header: []string{"Idempotency-Key: a", "Upgrade: h2c"}}, ""},
		"WebSocket upgrade": {request{header: []string{"Idempotency-Key: b", "Upgrade: websocket"}}, "bad_request"},
		"disguised key":     {request{target: "/optional", header: []string{"Idempotency_Key: c"}}, "bad_request"},
		"observe":           {request{target: "/trial"}, ""},
		"invalid target":    {request{target: `/a\b`}, "bad_request"},
		"double slash":      {request{target: "//pay/"}, "missing_key"},
	} {
		result := p.explainResult(t, tc.req)
		if got := problemOf(p.send(t, tc.req)).Code; got != tc.code {
			t.Errorf("%s: the proxy responds with code %q, want %q", name, got, tc.code)
		}
		if strings.HasPrefix(result, "is refused: "+tc.code) != (tc.code != "") {
			t.Errorf("%s: explain says %q, want code %q", name, result, tc.code)
		}
	}
	up.saw(t, 2)
}

func TestObserveReportsKeysInTrailers(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `  - {name: payments, path: /pay, mode: observe, missing_header: pass-through}`)
	const body = "1\r\nx\r\n0\r\nIdempotency-Key: k\r\n\r\n"
	p.send(t, request{key: newKey(), unframed: true, body: body, header: []string{"Transfer-Encoding: chunked"}}).fresh(t, 201)
	p.send(t, request{unframed: true, body: body, header: []string{"Transfer-Encoding: chunked", "Trailer: Idempotency-Key"}}).fresh(t, 201)
	p.would(t, "bad_request", 2)
	up.saw(t, 2)
}
