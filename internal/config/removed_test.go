package config

import (
	"strings"
	"testing"
)

func TestRemovedSettings(t *testing.T) {
	const (
		removed   = "this setting was removed; delete it, whatever its value; instead, "
		useRetry  = removed + "a client learns the state of its key by retrying the request"
		successor = removed + "resolve the keys that a lookup does not find manually, or change your service to support `on_unknown_outcome: resend` (see docs/guides/exactly-once.md); release_after could execute a request twice"
	)
	for _, tc := range []struct{ name, text, variable, want string }{
		{name: "file", text: "server:\n  status_path: /status", want: ":2:3: server.status_path: " + useRetry},
		{name: "former default", text: "server:\n  status_path: \"\"", want: ":2:3: server.status_path: " + useRetry},
		{name: "no value", text: "server:\n  status_path:", want: ":2:3: server.status_path: " + useRetry},
		{name: "variable", variable: "IDEMPROXY_SERVER_STATUS_PATH", want: "environment IDEMPROXY_SERVER_STATUS_PATH: " + useRetry},
		{name: "defaults", text: "defaults:\n  reconcile:\n    release_after: 1", want: ":3:5: defaults.reconcile.release_after: " + successor},
		{name: "route", text: "routes:\n- name: a\n  path: /a\n  reconcile:\n    release_after: 1", want: ":5:5: routes[0].reconcile.release_after: " + successor},
		{name: "variable of the defaults", variable: "IDEMPROXY_DEFAULTS_RECONCILE_RELEASE_AFTER", want: successor},
		{name: "variable of a route", variable: "IDEMPROXY_ROUTES_12_RECONCILE_RELEASE_AFTER", want: successor},
		{name: "not_found_status", text: "defaults:\n  reconcile:\n    not_found_status: 404", want: removed + "a lookup that finds no item keeps the key held"},
		{name: "compress_above", text: "store:\n  compress_above: 1KiB", want: removed + "records from 256 bytes to 64 KiB are compressed automatically"},
		{name: "other section", text: "admin:\n  status_path: /status", want: "admin.status_path: unknown setting"},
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
