package config

import (
	"fmt"
	"strings"
	"testing"
)

// A nearMiss is a configuration that is reported, with similar ones that are not.
type nearMiss struct {
	message  string // a part of the error or warning
	reported string
	accepted []string
}

// checkNearMisses tests each case with its text in place of the %s in template. report returns the
// errors or the warnings of a configuration.
func checkNearMisses(t *testing.T, report func(*testing.T, string) string, template string, cases []nearMiss) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.reported, func(t *testing.T) {
			if got := report(t, fmt.Sprintf(template, c.reported)); !strings.Contains(got, c.message) {
				t.Errorf("got %q, want %q", got, c.message)
			}
			for _, text := range c.accepted {
				if got := loadWarnings(t, fmt.Sprintf(template, text)); strings.Contains(got, c.message) {
					t.Errorf("%s: got %q, want no %q", text, got, c.message)
				}
			}
		})
	}
}

// loadWarnings returns the warnings of a configuration, which must be valid.
func loadWarnings(t *testing.T, text string) string {
	t.Helper()
	var lines []string
	for _, w := range load(t, text).Warnings(nil) {
		lines = append(lines, w.Warning())
	}
	return strings.Join(lines, "\n")
}

func TestRouteErrorConditions(t *testing.T) {
	checkNearMisses(t, loadErrors, "routes: [{name: a, path: /a, %s}]", []nearMiss{
		{"parameter name is empty", `query: {"": a}`, []string{"query: {a: a}"}},
		{"must not be percent-encoded", `query: {a: "%41"}`, []string{`query: {a: "100%"}`}},
		{"must be a single host name", `host: "[::1]:80"`, []string{`host: "[::1]"`}},
		{"must be at least ttl", "unknown_ttl: 23h", []string{"unknown_ttl: 24h"}},
		{"must be a plain path", "release_redirects: [/login*]", []string{"release_redirects: [/login]"}},
		{"must be a cookie name", "fingerprint: {cookies: [a*]}", []string{"fingerprint: {cookies: [a]}"}},
		{"must differ from header_name", "identity: {from: [{header: Idempotency-Key}]}", []string{"identity: {from: [{header: X-A}]}"}},
		{"only after a prefix", "identity: {from: [{cookie: a*b}]}", []string{"identity: {from: [{cookie: a*}]}"}},
		{"the name of one cookie", "reference: {cookie: a*}", []string{"reference: {cookie: a}"}},
		{"equals: is required", "release_if: [{header: Grpc-Status}]", []string{"release_if: [{header: X-Retry}]"}},
		{"number of a gRPC error", "error_if: [{header: Grpc-Status, equals: 0}]", []string{
			"error_if: [{header: Grpc-Status}]", "error_if: [{header: Grpc-Status, equals: 8}]",
		}},
	})
}

func TestRouteWarningConditions(t *testing.T) {
	const jwt = "jwt: {claim: sub, secret_file: /secret, on_invalid: missing}"
	checkNearMisses(t, loadWarnings, "routes: [{name: a, path: /a, %s}]", []nearMiss{
		{"unknown_ttl: has no effect", "unknown_ttl: 48h, on_unknown_outcome: release", []string{"unknown_ttl: 48h"}},
		{"includes X-Request-Id", "header_name: [X-Key, X-Request-Id]", []string{"header_name: [X-Request-Id]"}},
		{"overrides unknown_statuses", "release_statuses: [502]", []string{"release_statuses: [502], on_unknown_outcome: release"}},
		{"ttl: is only", "ttl: 5m", []string{
			"ttl: 5m, release_statuses: [2xx]",
			"ttl: 5m, header_name: [], missing_header: derive, key_from: [{fingerprint: 10s}], identity_header: X-A",
		}},
		{"to the anonymous scope", "identity: {on_missing: anonymous, " + jwt + "}", []string{"identity: {" + jwt + "}"}},
	})
}

func TestStoreErrorConditions(t *testing.T) {
	const route = "\nroutes: [{name: a, path: /a}]"
	keys := func(id string) string {
		return "encryption: {accept_plain: true, keys: [{id: '" + id + "', key_file: /key}]}"
	}
	checkNearMisses(t, loadErrors, "store: {type: file, %s}"+route, []nearMiss{
		{"must be a file path", `file: {path: "a\0"}`, []string{"file: {path: a}"}},
		{"must be at least 1MiB", "file: {max_size: 1023KiB}", []string{"file: {max_size: 1MiB}"}},
		{"key_prefix: must be one or more", `key_prefix: ""`, []string{"key_prefix: a"}},
		{"accept_plain: has no effect", "encryption: {accept_plain: true}", []string{keys("a")}},
		{"id: must be 1 to 64", keys(""), nil},
		{"id: must be 1 to 64", keys(strings.Repeat("a", 65)), []string{keys(strings.Repeat("a", 64))}},
	})

	checkNearMisses(t, loadErrors, "store: {type: postgres, key_prefix: a, postgres: {%s}}"+route, []nearMiss{
		{"conflicts with password", "url_file: /url, password: p, password_file: /p", []string{"url_file: /url, password: p"}},
		{"url: is required", "username: u", []string{"url_file: /url"}},
		{"postgres.url: ", "url: 'postgres://db/a?sslmode=bad'", []string{"url: 'postgres://db/a?sslmode=verify-full&sslrootcert=/missing/ca.pem'"}},
	})

	const sentinels = "addresses: ['a:1', 'b:1'], master_name: m, "
	checkNearMisses(t, loadErrors, "store: {type: redis, key_prefix: a, redis: {%s}}"+route, []nearMiss{
		{"username: has no effect", "url: 'redis://a', username: u", []string{"url: 'redis://a', username: u, password_file: /p"}},
		{"must be noeviction", "url: 'redis://a', eviction_policy: allkeys-lru", []string{"url: 'redis://a', eviction_policy: noeviction"}},
		{"which requires TLS", "url: 'rediss://a', tls: {enabled: false}", []string{"url: 'rediss://a'"}},
		{"must have the form host:port", "addresses: ['a:']", []string{"addresses: ['a:1']"}},
		{"several addresses imply", "addresses: ['a:1', 'b:1'], cluster: 'false'", []string{sentinels + "cluster: 'false'"}},
		{"other tls settings have no effect", sentinels + "tls: {enabled: false, ca_file: /ca}", []string{
			sentinels + "tls: {enabled: false, ca_file: /ca}, sentinel: {tls: true}",
		}},
		{"conflicts with password", sentinels + "sentinel: {password: p, password_file: /p}", nil},
		{"sentinel.username: has no effect", sentinels + "sentinel: {username: u}", []string{
			sentinels + "sentinel: {username: u, password: p}", sentinels + "sentinel: {username: u, password_file: /p}",
		}},
	})
}

func TestOtherSectionConditions(t *testing.T) {
	const template = "%s\nroutes: [{name: a, path: /a}]"
	const preserve = "server: {forwarded_for: preserve, trusted_proxies: [10.0.0.1]}"
	checkNearMisses(t, loadErrors, template, []nearMiss{
		{"must be append or preserve", "server: {forwarded_for: replace}", []string{preserve}},
		{"with the default server.trusted_proxies", "server: {forwarded_for: preserve}", []string{preserve}},
		{"health_path: must be a path", "upstream: {health_path: healthz}", []string{"upstream: {health_path: /healthz}"}},
		{"sample_ratio: has no effect", "tracing: {sample_ratio: 0.5}", []string{"tracing: {sample_ratio: 0.5, otlp_endpoint: 'http://a:4318'}"}},
	})
	checkNearMisses(t, loadWarnings, template, []nearMiss{
		{"includes private", "server: {forwarded_for: preserve, trusted_proxies: [private]}", []string{preserve}},
	})

	const withWebhook = "routes: [{name: a, path: /a, identity_header: X-A}, {name: b, path: /b, preset: webhook, key_from: [{json: /id}], %s}]"
	checkNearMisses(t, loadWarnings, withWebhook, []nearMiss{
		{"the same identity as your other clients", "identity_header: X-A", []string{"identity_header: X-Sender"}},
	})
}
