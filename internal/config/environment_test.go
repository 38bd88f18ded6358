package config

import (
	"strings"
	"testing"
)

// TestEnvironmentVariables checks that an unknown variable is rejected with the right suggestion,
// and that valid and ignored variables produce the expected configuration.
func TestEnvironmentVariables(t *testing.T) {
	rejected := map[string]string{
		"IDEMPROXY_STORE=redis":                         "",
		"IDEMPROXY_REDIS_URL=redis://:hunter2@r":        "",
		"IDEMPROXY_UPSTREAM=http://app":                 "",
		"IDEMPROXY_UPSTREAMURL=http://app":              "IDEMPROXY_UPSTREAM_URL",
		"IDEMPROXY__UPSTREAM__URL=http://app":           "IDEMPROXY_UPSTREAM_URL",
		"idemproxy_upstream_url=http://app":             "IDEMPROXY_UPSTREAM_URL",
		"IDEMPROXY_LISTEN=:80":                          "",
		"IDEMPROXY_UPSTREAM_PORT=http://app:3000":       "",
		"IDEMPROXY_PORT=8080":                           "",
		"IDEMPROXY_TTL=1h":                              "",
		"IDEMPROXY_DEFAULT_TTL=1h":                      "IDEMPROXY_DEFAULTS_TTL",
		"IDEMPROXY_LOGLEVEL=debug":                      "IDEMPROXY_LOG_LEVEL",
		"IDEMPROXY_CONFIG_FILE=/etc/idemproxy.yaml":     "",
		"IDEMPROXY_ENCRYPTION_KEY=hunter2":              "",
		"IDEMPROXY_STORE_ENCRYPTION_KEYS_1_KEY=hunter2": "",
		"IDEMPROXY_ROUTES_0_METHODS_0=POST":             "IDEMPROXY_ROUTES_0_METHODS",
		"IDEMPROXY_ROUTES_7_TTL=1h":                     "IDEMPROXY_ROUTES_0_TTL",
		"IDEMPROXY_DEFAULT_VERSION=0.2.0":               "",
		"idemproxy_version=0.2.0":                       "",
		"IDEMPROXY_WORKERS=4":                           "",
	}
	for entry, suggestion := range rejected {
		want := "environment " + strings.Split(entry, "=")[0] + ": does not match any setting; "
		if suggestion != "" {
			want += "did you mean " + suggestion + "? "
		}
		if got := loadWithEnv(t, entry); !strings.HasPrefix(got, want+"see ") || !strings.HasSuffix(got, "docs/reference/configuration.md") {
			t.Errorf("%s\ngot  %s\nwant %s…", entry, got, want)
		}
	}
	for environment, want := range map[string]string{
		"IDEMPROXY_CONFIG=/etc/idemproxy.yaml":                                                "",
		"IDEMPROXY_PLACE=http://app":                                                          "url: http://app",
		"IDEMPROXY_DEFAULTS_TTL=7d":                                                           "ttl: 7d",
		"IDEMPROXY_ROUTES_0_METHODS=POST, PATCH":                                              "- PATCH",
		"IDEMPROXY_ROUTES_1_NAME=b\nIDEMPROXY_ROUTES_1_PATH=/b":                               "path: /b",
		"IDEMPROXY_ROUTES_0_KEY_FROM_0_HEADER=X-Id\nIDEMPROXY_ROUTES_0_MISSING_HEADER=derive": "- header: X-Id",
		// Kubernetes injects these variables for Services named idemproxy and idemproxy-admin.
		"IDEMPROXY_SERVICE_HOST=10.0.0.1\nIDEMPROXY_SERVICE_PORT=80\nIDEMPROXY_SERVICE_PORT_HTTP=80":                           "",
		"IDEMPROXY_PORT=tcp://10.0.0.1:80\nIDEMPROXY_PORT_80_TCP=tcp://10.0.0.1:80\nIDEMPROXY_PORT_80_TCP_ADDR=10.0.0.1":       "",
		"IDEMPROXY_ADMIN_SERVICE_HOST=10.0.0.1\nIDEMPROXY_ADMIN_PORT=tcp://10.0.0.1:90\nIDEMPROXY_ADMIN_PORT_90_TCP_PROTO=tcp": "",
	} {
		if got := loadWithEnv(t, environment); !strings.HasPrefix(got, "server:") || !strings.Contains(got, want) {
			t.Errorf("%s\ngot  %s\nwant %s", environment, got, want)
		}
	}
}

// loadWithEnv loads a configuration with the given newline-separated variables set. It returns the
// printed configuration or the error text.
func loadWithEnv(t *testing.T, environment string) (printed string) {
	t.Helper()
	t.Run("", func(t *testing.T) {
		for entry := range strings.SplitSeq(environment, "\n") {
			name, value, _ := strings.Cut(entry, "=")
			t.Setenv(name, value)
		}
		cfg, err := Load(Sources{Text: "upstream: {url: '${IDEMPROXY_PLACE:-http://a}'}\nroutes: [{name: a, path: /a}]"})
		if err != nil {
			printed = err.Error()
			return
		}
		var out strings.Builder
		if err := cfg.Print(&out); err != nil {
			t.Fatal(err)
		}
		printed = out.String()
	})
	return printed
}
