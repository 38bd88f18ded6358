package smoke

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Client developers read an error instead of the guide, so it must not suggest a new key for a
// request that may have been executed.
func TestErrorsAdviseKeepingTheKey(t *testing.T) {
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.DropConnection(), `  - {name: payments, path: /pay}`)
	want := func(problem harness.Problem, advice string) {
		t.Helper()
		if !strings.Contains(problem.Detail, advice) || problem.KeyHash == "" {
			t.Errorf("%s: got %q and the key_hash %q, want %q and a hash", problem.Code, problem.Detail, problem.KeyHash, advice)
		}
	}

	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	want(p.Send(t, req).WantRejected(t, 502, "upstream_failed"), "do not retry with a new idempotency key")
	unknown := p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	want(unknown, "Keep this key")
	want(unknown, "Give the key_hash to the service's operator")

	up.SetHandler(harness.Created)
	req.Key = harness.NewKey()
	p.Send(t, req).WantFresh(t, 201)
	req.Body = "y"
	want(p.Send(t, req).WantRejected(t, 422, "key_reuse"), "To retry, resend the original request unchanged.")
	up.WantExecutions(t, 2)
}
