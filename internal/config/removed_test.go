package config

import (
	"strings"
	"testing"
)

func TestRemovedSettings(t *testing.T) {
	const advice = "this setting was removed; delete it, whatever its value; instead, records above 256 bytes are compressed automatically"
	for _, tc := range []struct{ name, text, variable, want string }{
		{name: "file", text: "store:\n  compress_above: 1KiB", want: ":2:3: store.compress_above: " + advice},
		{name: "former default", text: "store:\n  compress_above: 0", want: ":2:3: store.compress_above: " + advice},
		{name: "no value", text: "store:\n  compress_above:", want: ":2:3: store.compress_above: " + advice},
		{name: "variable", variable: "IDEMPROXY_STORE_COMPRESS_ABOVE", want: "environment IDEMPROXY_STORE_COMPRESS_ABOVE: " + advice},
		{name: "route setting", text: "routes: [{name: a, path: /a, reconcile: {done_if: {header: X-State}}}]", want: "routes[0].reconcile.done_if.header: this setting was removed"},
		{name: "route default", text: "defaults: {reconcile: {done_if: {header: X-State}}}", want: "instead, set reconcile.done_if.json"},
		{name: "other section", text: "admin:\n  compress_above: 1KiB", want: "admin.compress_above: unknown setting"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.variable != "" {
				t.Setenv(tc.variable, "")
			}
			_, err := Load(Sources{Text: tc.text})
			if err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want one error that contains %q", err, tc.want)
			}
		})
	}
}
