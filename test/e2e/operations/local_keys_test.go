package operations

import (
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// Without a control listener, "idemproxy keys" reaches the instance that its configuration
// describes, and no other instance on the host.
func TestKeysThroughLocalSocket(t *testing.T) {
	parallelOnLinux(t)
	up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawReset(""), harness.PaymentsRoute)
	_, other := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawCreated, harness.PaymentsRoute)
	keys := func(wantExit int, args ...string) string {
		t.Helper()
		exit, stdout, stderr := harness.Run(t, append([]string{"keys"}, args...)...)
		if exit != wantExit {
			t.Fatalf("keys %v: got exit code %d, want %d: %s", args, exit, wantExit, stderr)
		}
		return stdout + stderr
	}
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	p.Send(t, req)
	up.SetHandler(harness.RawCreated)

	found := regexp.MustCompile(`"key_hash": ?"([^"]+)"`).FindStringSubmatch(keys(0, "list", "-c", p.ConfigFile, "--state", "unknown", "--json"))
	if found == nil {
		t.Fatal("the unknown outcome is not listed")
	}
	hash := "--hash=" + found[1]
	if out := keys(0, "list", "-c", other.ConfigFile, "--json"); strings.Contains(out, found[1]) {
		t.Errorf("another instance lists the key: %s", out)
	}
	if out := keys(2, "list"); !strings.Contains(out, "select an instance with --instance") {
		t.Errorf("got %q, want a request to choose between the instances", out)
	}
	keys(0, "resolve", "--instance", p.Addr, hash, "--not-executed")
	p.AwaitLog(t, `"action":"resolve"`, "a local command (uid ")
	p.Send(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 2)

	p.Stop()
	keys(2, "list", "-c", p.ConfigFile)
}

// TestPurgeByStatus removes the keys of a flood of 404s and keeps a payment on the same route.
func TestPurgeByStatus(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
		payment, junk := harness.Request{Key: harness.NewKey()}, harness.Request{Key: harness.NewKey()}
		first := p.Send(t, payment).WantFresh(t, 201)
		up.SetHandler(harness.Text(404, "not found"))
		p.SendAndReplay(t, junk, 404)

		if exit, _, errs := harness.Run(t, "keys", "purge", "-c", p.ConfigFile, "--status", "0", "--all", "--yes"); exit != 2 {
			t.Errorf("--status 0: got exit code %d, want 2: %s", exit, errs)
		}
		if exit, out, errs := harness.Run(t, "keys", "purge", "-c", p.ConfigFile, "--status", "404", "--yes"); exit != 0 {
			t.Fatalf("purge: %s%s", out, errs)
		}
		p.Send(t, payment).WantReplayOf(t, first)
		p.Send(t, junk).WantFresh(t, 404)
	})
}
