package config

import (
	"net/http/httptest"
	"strings"
	"testing"

	"idemproxy/internal/proxy"
)

// Path patterns written in another router's syntax are rejected because net/http would match them
// literally.
func TestForeignPathSyntax(t *testing.T) {
	route := func(path string) string { return "routes: [{name: a, path: '" + path + "'}]" }
	for _, path := range []string{
		"/pay/*", "/pay*", "/pay/**/refund", "/pay/{*rest}", "/pay/{id:[0-9]+}", "/pay/:id", "/pay.:format", "/pay(/:id)",
		`~ ^/pay/(\d+)$`, `/pay\.php`, "/pay/(.*)", "/pay$", "/pay/+", "/pay/...", "/pay/<int:id>", "/pay/[id]", "/pay/{name}:cancel",
		"POST /pay", "https://shop.example/pay", "pay", "/pay?", "/pay?a=b", "/pay#x", "/pay ", "/pay;", "/pay|refund", "/pay, /refund",
	} {
		if got := loadErrors(t, route(path)); strings.Contains(got, "\n") || !strings.Contains(got, "routes[0].path: must be a single path pattern") {
			t.Errorf("%s: got %q, want one error about the path", path, got)
		}
	}
	for path, target := range map[string]string{
		"/pay/{id}/refund": "/pay/1/refund", "/pay/{rest...}": "/pay/1/refund", "/{$}": "/", "/pay/": "/pay/1", "/pay.php": "/pay.php",
		"/v1/x:verb": "/v1/x:verb", "/v1/$batch": "/v1/$batch", "/Orders(1)/Pay": "/orders(1)/pay", "/a%2Ab": "/a*b",
	} {
		if found := proxy.Explain(load(t, route(path)).Routes, httptest.NewRequest("POST", target, nil), nil); found.Route != 0 {
			t.Errorf("%s does not match %s", path, target)
		}
	}
}

// TestCommonMistakes checks values that users of other proxies are likely to write. Each value must
// be rejected with a helpful error, or accepted if the expected message is empty.
func TestCommonMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"paths: [/pay]": "paths: unknown setting; did you mean path?",

		"host: '*.example.com'":   "host: must be a single host name without a scheme, port, path, or wildcard",
		"host: .example.com":      "host: must be a single host name without a scheme, port, path, or wildcard",
		"host: _":                 "omit this setting to match all hosts",
		"host: '{sub}.shop.com'":  "host: must be a single host name without a scheme, port, path, or wildcard",
		"host: 'a.com, b.com'":    "host: must be a single host name",
		"host: münchen.example":   "in Punycode",
		"host: Shop.Example.com.": "",

		"methods: ['*']":                                        "methods[0]: wildcards are not supported; omit the methods setting",
		"methods: [any]":                                        "methods[0]: wildcards are not supported; omit the methods setting",
		"methods: POST":                                         "methods: must be a list, such as [a, b]",
		"header_name: $http_idempotency_key":                    "header_name: not a header name",
		"identity_header: $remote_addr":                         "identity_header: not a header name",
		"identity_header: HTTP_X_ACCOUNT":                       "identity_header: not a header name",
		"identity_header: '{http.request.header.X-Account}'":    "identity_header: not a header name",
		"identity: X-Account":                                   "identity: must be a section of settings, such as {headers: …}",
		"headers: {Content-Type: 'text/*'}":                     "headers.Content-Type: does not support wildcards",
		"headers: {If-None-Match: '*'}":                         "",
		"query: {route: checkout%2Fconfirm}":                    "query.route: must not be percent-encoded; use checkout/confirm",
		"query: {action: '*'}":                                  "query.action: does not support wildcards",
		"drop_response_headers: ['X-*']":                        "drop_response_headers[0]: not a header name",
		"fingerprint: {ignore: [$.nonce]}":                      "fingerprint.ignore[0]: must be a JSON pointer",
		"missing_header: derive\n  key_from: [{json: /a/*/id}]": "key_from[0].json: must be a JSON pointer",
		"release_redirects: ['/login*']":                        "release_redirects[0]: must be a plain path",
		"release_statuses: [5xx]":                               "",
		"ttl: 3600":                                             "ttl: a duration needs a unit",
		"max_request_body: 10m":                                 "max_request_body: invalid size; use a whole number",
	} {
		route := "routes:\n- name: a\n  " + text + "\n"
		if !strings.HasPrefix(text, "path") {
			route += "  path: /a\n"
		}
		checkLoad(t, route, want)
	}
	for text, want := range map[string]string{
		"server: {listen: 8080}":                `server.listen: must be an address, such as ":8080"`,
		"server: {listen: '*:8080'}":            `server.listen: must be an address, such as ":8080"`,
		"upstream: http://app:3000":             "upstream: must be a section of settings, such as {url: …}",
		"upstream: {url: 'app:3000'}":           "upstream.url: must begin with http://",
		"upstream: {url: 'http://app:3000/v1'}": "upstream.url: must not contain a path",
		"routes: {pay: {path: /pay}}":           "routes: must be a list, such as [{name: …}]",
		"store: redis":                          "store: must be a section of settings, such as {type: …}",
		"log: {access: on}":                     "log.access: must be true or false",
	} {
		checkLoad(t, text, want)
	}
}

func checkLoad(t *testing.T, text, want string) {
	t.Helper()
	if want == "" {
		load(t, text)
	} else if got := loadErrors(t, text); !strings.Contains(got, want) {
		t.Errorf("%s\ngot  %s\nwant %s", text, got, want)
	}
}
