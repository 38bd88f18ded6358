package lifecycle

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

// The image's file lists no route, which would override the variable. Its keys are the same as
// those of a listed route.
func TestImageFileAppliesMissingHeaderVariable(t *testing.T) {
	t.Parallel()
	const file = "deploy/image/etc/idemproxy/idemproxy.yaml"
	for mode, executions := range map[string]int{"pass-through": 2, "reject": 0, "derive": 1} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			env := append(ownStoreFile(t), "IDEMPROXY_STORE_TYPE=file", "IDEMPROXY_DEFAULTS_MISSING_HEADER="+mode)
			if mode == "derive" {
				env = append(env, "IDEMPROXY_DEFAULTS_KEY_FROM_0_HEADER=X-Order", "IDEMPROXY_DEFAULTS_IDENTITY_HEADER=X-Account")
			}
			listed := []string{"IDEMPROXY_ROUTES_0_NAME=default", "IDEMPROXY_ROUTES_0_PATH=/", "IDEMPROXY_ROUTES_0_MISSING_HEADER=pass-through"}
			p := harness.StartFile(t, file, up, append(listed, env...)...)
			keyed := harness.Request{Key: harness.NewKey(), Header: []string{"X-Account: acme"}}
			first := p.Send(t, keyed).WantFresh(t, 201)
			p.Stop()

			p = harness.StartFile(t, file, up, env...)
			p.Send(t, keyed).WantReplayOf(t, first)
			for range 2 {
				p.Send(t, harness.Request{Header: []string{"X-Order: order-17", "X-Account: acme"}})
			}
			up.WantExecutions(t, 1+executions)
		})
	}
}
