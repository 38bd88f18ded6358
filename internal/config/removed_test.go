package config

import (
	"strings"
	"testing"
)

func TestRemovedSettings(t *testing.T) {
	const advice = "this setting was removed; finish the migration with 0.5.0"
	for _, tc := range []struct{ name, text, variable, want string }{
		{name: "no value", text: "migrate:"},
		{name: "as shipped", text: "migrate: {}"},
		{name: "as printed", text: `migrate: {to: "", from: ""}`},
		{name: "empty after expansion", text: `migrate: {from: "${OLD_FILE:-}"}`},
		{name: "empty variable", variable: "IDEMPROXY_MIGRATE_FROM="},
		{name: "step 1", text: "migrate:\n  to: new.yaml", want: ":1:1: migrate: " + advice},
		{name: "step 2", text: `migrate: {to: "", from: old.yaml}`, want: ":1:1: migrate: " + advice},
		{name: "variable", variable: "IDEMPROXY_MIGRATE_FROM=old.yaml", want: "environment IDEMPROXY_MIGRATE_FROM: " + advice},
		{name: "renamed", text: "upstream: {connect_timeout: 15s}", want: "use server.outage_timeout,"},
		{name: "renamed in defaults", text: "defaults: {wait_timeout: 5s}", want: "use in_flight_wait,"},
		{name: "renamed variable", variable: "IDEMPROXY_UPSTREAM_CONNECT_TIMEOUT=15s", want: "use IDEMPROXY_SERVER_OUTAGE_TIMEOUT,"},
		{name: "renamed route variable", variable: "IDEMPROXY_ROUTES_0_WAIT_TIMEOUT=5s", want: "use IDEMPROXY_ROUTES_0_IN_FLIGHT_WAIT,"},
		{name: "other section", text: "admin:\n  migrate: {}", want: "admin.migrate: unknown setting"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if name, value, ok := strings.Cut(tc.variable, "="); ok {
				t.Setenv(name, value)
			}
			switch _, err := Load(Sources{Text: tc.text}); {
			case tc.want == "" && err == nil:
			case tc.want == "":
				t.Errorf("got %v, want the setting to be ignored", err)
			case err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "\n"):
				t.Errorf("got %v, want one error that contains %q", err, tc.want)
			}
		})
	}
}
