package config

import (
	"strings"
	"testing"
)

func TestRenamedSettings(t *testing.T) {
	for _, tc := range []struct{ name, text, variable, want string }{
		{name: "renamed", text: "upstream: {connect_timeout: 15s}", want: "use server.outage_timeout,"},
		{name: "renamed in defaults", text: "defaults: {wait_timeout: 5s}", want: "use in_flight_wait,"},
		{name: "renamed variable", variable: "IDEMPROXY_UPSTREAM_CONNECT_TIMEOUT=15s", want: "use IDEMPROXY_SERVER_OUTAGE_TIMEOUT,"},
		{name: "renamed route variable", variable: "IDEMPROXY_ROUTES_0_WAIT_TIMEOUT=5s", want: "use IDEMPROXY_ROUTES_0_IN_FLIGHT_WAIT,"},
		{name: "other section", text: "admin:\n  wait_timeout: 5s", want: "admin.wait_timeout: unknown setting"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if name, value, ok := strings.Cut(tc.variable, "="); ok {
				t.Setenv(name, value)
			}
			if _, err := Load(Sources{Text: tc.text}); err == nil || !strings.Contains(err.Error(), tc.want) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want one error that contains %q", err, tc.want)
			}
		})
	}
}
