package compat

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// A package upgrade replaces the binary, but leaves the old instance running if the new one rejects
// its file.
func TestNewCommandsControlOldInstance(t *testing.T) {
	t.Parallel()
	gate := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(gate, harness.Created))
	old := harness.Start(t, harness.Config{
		Binary: oldBinary(), Store: harness.MemoryStore(), UpstreamURL: up.URL,
		Routes: "  - {name: payments, path: /pay, scope_by_route: true}", Env: []string{"POD_NAME=pod-7"},
	})
	run := func(want string, args ...string) {
		t.Helper()
		if out, err := command(newBinary(), args...).CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%v: got error %v, want output with %q:\n%s", args, err, want, out)
		}
	}
	req := harness.Request{Key: harness.NewKey()}
	running := old.SendAsync(req)
	gate.AwaitArrival(t)
	run(`"state":"in_progress","route":"payments","instance":"pod-7"`, "keys", "list", "-c", old.ConfigFile, "--state", "in_progress", "--json")
	run("in_progress", "keys", "show", "-c", old.ConfigFile, "--route", "payments", "--key", req.Key)
	gate.Open()
	running.Wait(t).WantFresh(t, 201)
	run("restarted", "pause", "-c", old.ConfigFile, "--", "echo", "restarted")
	run("", "drain", "--instance", old.Addr)
	old.AwaitLog(t, "drain requested")
}
