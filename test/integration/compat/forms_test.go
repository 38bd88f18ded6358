package compat

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

// A form with a malformed Content-Type is searched for fields only if it has no key otherwise. A
// replay shows that both the key ID and the fingerprint are unchanged.
func TestKeysOfMislabeledFormsAreUnchanged(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{
		Store: harness.RedisStore(t), UpstreamURL: up.URL,
		Defaults: "missing_header: derive, scope_by_route: true, fingerprint: {cookies: [session]}",
		Routes: `
  - {name: key, path: /key, key_from: [{form: id}]}
  - {name: header, path: /header, key_from: [{form: id}, {header: X-Event}]}
  - {name: fingerprint, path: /fingerprint, key_from: [{form: id}, {fingerprint: 1h}]}
  - {name: identity, path: /identity, key_from: [{header: X-Event}], identity: {from: [{form: user}], on_missing: anonymous}}`,
	}
	old, current := start(t, oldBinary(), cfg), start(t, newBinary(), cfg)

	executed := 0
	for _, suffix := range []string{"", "; charset=UTF-8", "; text/html; charset=UTF-8", "; a=1; a=2", ", text/html", " charset=UTF-8"} {
		for _, target := range []string{"/key", "/header", "/fingerprint", "/identity"} {
			id := harness.Unique("event")
			req := harness.Request{Target: target, Body: "user=ann&id=" + id, Header: []string{
				"Content-Type: application/x-www-form-urlencoded" + suffix, "X-Event: " + id, "Cookie: session=1",
			}}
			if target == "/key" {
				req.Key = harness.NewKey()
			}
			first := old.Send(t, req).WantFresh(t, 201)
			current.Send(t, req).WantReplayOf(t, first)
			executed++
		}
	}
	up.WantExecutions(t, executed)
}
