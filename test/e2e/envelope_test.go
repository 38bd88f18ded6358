package e2e

import (
	"strings"
	"testing"
)

// A response is replayed regardless of its size, its first bytes and the store's encoding.
func TestEnvelopeRoundTrip(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string]string{
		"plain":      "",
		"compressed": ", compress_above: 128",
		"encrypted":  ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := startBoth(t, storage{yaml: "type: memory" + settings}, created, "  - {name: pay, path: /pay, replay_scope_headers: [], max_response_body: 4MiB}")
			for i, body := range []string{`{"ok":true}`, strings.Repeat("a", 60), strings.Repeat("IDZ1", 1<<19), strings.Repeat("IDE1", 1<<19)} {
				up.responds(text(201, body))
				req := request{key: newKey()}
				p.send(t, req).fresh(t, 201)
				if got := p.send(t, req); got.status != 201 || string(got.body) != body {
					t.Errorf("replay of %.12q: status %d, %d of %d bytes", body, got.status, len(got.body), len(body))
				}
				up.saw(t, i+1)
			}
		})
	}
}
