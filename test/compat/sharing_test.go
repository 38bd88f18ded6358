package compat

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// TestAmbiguousRoutesUpgradeAndMigrate follows the remedy for a file that only the old version accepts: declare
// the sharing, upgrade, and then migrate to separate keys.
func TestAmbiguousRoutesUpgradeAndMigrate(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		with := func(setting string) harness.Config {
			return harness.Config{Store: s, UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: north, host: north.example.com, path: /pay, identity_header: X-Account%s}
  - {name: south, host: south.example.com, path: /pay, identity_header: X-Account%[1]s}`, setting)}
		}
		ambiguous := with("")
		if exit, _, stderr := harness.Run(t, "validate", writeConfig(t, ambiguous)); exit != 2 || !strings.Contains(stderr, "shares its keys") {
			t.Fatalf("got exit code %d, want the old file to be rejected:\n%s", exit, stderr)
		}
		shared := with(", scope_by_route: false")
		separate := with(", scope_by_route: true")
		separate.Store = harness.RedisStore(t) // a migration needs a second store or prefix
		step1 := shared
		step1.Migrate = fmt.Sprintf("to: %q", writeConfig(t, separate))
		step2 := separate
		step2.Migrate = fmt.Sprintf("from: %q", writeConfig(t, shared))

		// Each instance replays everything that its predecessors have executed.
		var requests []harness.Request
		var responses []*harness.Response
		p := start(t, oldBinary(), ambiguous)
		for _, cfg := range []harness.Config{shared, step1, step2} {
			for _, host := range []string{"north.example.com", "south.example.com"} {
				req := payment()
				req.Host = host
				requests = append(requests, req)
				responses = append(responses, p.Send(t, req).WantFresh(t, 201))
			}
			next := start(t, newBinary(), cfg)
			p.Stop()
			p = next
			for i, req := range requests {
				p.Send(t, req).WantReplayOf(t, responses[i])
			}
		}
		north := payment()
		north.Host = "north.example.com"
		fromNorth := p.Send(t, north).WantFresh(t, 201)

		final := start(t, newBinary(), separate)
		p.Stop()
		south := north
		south.Host = "south.example.com"
		final.SendAndReplay(t, south, 201)
		final.Send(t, north).WantReplayOf(t, fromNorth)
		up.WantExecutions(t, len(requests)+2)
	})
}
