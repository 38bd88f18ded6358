package config

import (
	"net/http/httptest"
	"strings"
	"testing"

	"idemproxy/internal/proxy"
)

// TestForeignPathSyntax checks that a path in another router's syntax is rejected rather than
// matched literally, and that its equivalent in our syntax matches.
func TestForeignPathSyntax(t *testing.T) {
	for _, tc := range []struct{ input, pattern, matches string }{
		{"/pay/*", "/pay/{rest...}", "/pay/1/refund"},           // Caddy, Express
		{"/pay*", "/pay/{rest...}", "/pay/1"},                   // Caddy
		{"/pay/**", "/pay/{rest...}", "/pay/1/refund"},          // Spring
		{"/pay/**/refund", "/pay/{rest...}", "/pay/1/2/refund"}, // Spring
		{"/pay/{*rest}", "/pay/{rest...}", "/pay/1/refund"},     // Spring
		{"/pay/{id:[0-9]+}", "/pay/{id}", "/pay/1"},             // Spring, Traefik
		{"/pay/*/refund/*/x", "/pay/{id}/refund/{id2}/x", "/pay/1/refund/2/x"},
		{"/pay/:id", "/pay/{id}", "/pay/1"},                                 // Express
		{`/pay/:id(\d+)`, "/pay/{id}", "/pay/1"},                            // Express
		{"/pay/:id?", "/pay/{id}", "/pay/1"},                                // Express
		{`~ ^/pay/(\d+)$`, "/pay/{id}", "/pay/1"},                           // nginx
		{`~/pay/(?<id>[^/]+)/refund$`, "/pay/{id}/refund", "/pay/1/refund"}, // Kong
		{"= /pay", "/pay", "/pay"},                                          // nginx
		{`~ \.php$`, "/{rest...}", "/pay/index.php"},                        // nginx
		{`/pay\.php`, "/pay.php", "/pay.php"},                               // nginx
		{"/pay(/|$)(.*)", "/pay/{rest...}", "/pay/1/refund"},                // ingress-nginx
		{"/pay/(.*)", "/pay/{rest...}", "/pay/1/refund"},                    // nginx
		{"PathPrefix(`/pay`)", "/pay/{rest...}", "/pay/1/refund"},           // Traefik
		{"Host(`shop`) && Path(`/pay`)", "/pay", "/pay"},                    // Traefik
		{"^~ /pay", "/pay/{rest...}", "/pay/1/refund"},                      // nginx
		{"^/pay(?:/.*)?$", "/pay/{rest...}", "/pay/1/refund"},               // nginx
		{"^/$", "/{$}", "/"},                                                // nginx
		{"location = /pay;", "/pay", "/pay"},                                // nginx
		{"/pay(/:id)", "/pay/{id}", "/pay/1"},                               // Rails
		{"/pay.:format", "/{id}", "/pay.json"},                              // Rails
		{"/pay/+", "/pay/{rest...}", "/pay/1/refund"},                       // Fiber
		{"/pay/{rest..}", "/pay/{rest...}", "/pay/1/refund"},                // a typo
		{`"/pay"`, "/pay", "/pay"},                                          // Docker env file
		{"/pay/<int:id>", "/pay/{id}", "/pay/1"},                            // Flask
		{"/pay/[id]", "/pay/{id}", "/pay/1"},                                // Next.js
		{"/pay/{proxy+}", "/pay/{rest...}", "/pay/1/refund"},                // AWS
		{"/pay/{name}:cancel", "/pay/{name}", "/pay/1:cancel"},              // Google
		{"/pay/...", "/pay/{rest...}", "/pay/1/refund"},                     // Go
		{"POST /pay", "/pay", "/pay"},                                       // Go
		{"https://shop.example/pay", "/pay", "/pay"},
		{"/pay?", "/pay", "/pay"},
		{"/pay#x", "/pay", "/pay"},
		{"/pay ", "/pay", "/pay"},
		{"pay", "/pay", "/pay"},

		{"/v1/x:verb", "/v1/x:verb", "/v1/x:verb"},
		{"/v1/$batch", "/v1/$batch", "/v1/$batch"},
		{"/Orders(1)/Pay", "/Orders(1)/Pay", "/orders(1)/pay"},
		{"/a%2Ab", "/a%2Ab", "/a*b"},
		{"/pay/", "/pay/", "/pay/1"},
	} {
		route := func(path string) string { return "routes: [{name: a, path: '" + path + "'}]" }
		if tc.input != tc.pattern {
			if got := loadErrors(t, route(tc.input)); strings.Contains(got, "\n") || !strings.Contains(got, "routes[0].path: ") || !strings.Contains(got, " write "+tc.pattern+";") {
				t.Errorf("%s: got %s, want %s", tc.input, got, tc.pattern)
			}
		}
		if found := proxy.Explain(load(t, route(tc.pattern)).Routes, httptest.NewRequest("POST", tc.matches, nil), nil); found.Route != 0 {
			t.Errorf("pattern %s does not match %s", tc.pattern, tc.matches)
		}
	}
}

// TestCommonMistakes checks values that users of other proxies are likely to write. Each is either
// rejected with a helpful error or, if want is "", accepted.
func TestCommonMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"path: '/pay?route=confirm&x=1'": "path: ends where the query begins: write path: /pay and query: {route: confirm, x: 1}",
		"path: '/(pay|refund)'":          "path: must be one path: write a route for each",
		"path: '/pay, /refund'":          "path: must be one path: write a route for each",
		"paths: [/pay]":                  "paths: unknown setting; did you mean path?",

		"host: '*.example.com'":   "host: must be the name of one host, without wildcards",
		"host: .example.com":      "host: must be the name of one host, without wildcards",
		"host: _":                 "leave host out for all",
		"host: '{sub}.shop.com'":  "host: must be the name of one host, without wildcards",
		"host: 'a.com, b.com'":    "host: must be a host name alone",
		"host: münchen.example":   "host: must be as clients send it: write xn--mnchen-3ya.example",
		"host: Shop.Example.com.": "",

		"methods: ['*']":                                        "methods[0]: is no method: leave methods out",
		"methods: [any]":                                        "methods[0]: is no method: leave methods out",
		"methods: POST":                                         "methods: must be a list, such as [a, b]",
		"header_name: $http_idempotency_key":                    "header_name: must be the name of a header alone: write Idempotency-Key",
		"identity_header: $remote_addr":                         "identity_header: not a header name",
		"identity_header: HTTP_X_ACCOUNT":                       "identity_header: must be the name of a header alone: write X-Account",
		"identity_header: '{http.request.header.X-Account}'":    "identity_header: must be the name of a header alone: write X-Account",
		"identity: X-Account":                                   "identity: must be a section of settings, such as {headers: …}",
		"headers: {Content-Type: 'text/*'}":                     "headers.Content-Type: is compared as it is, without wildcards",
		"headers: {If-None-Match: '*'}":                         "",
		"query: {route: checkout%2Fconfirm}":                    "query.route: is compared with what the request means: write checkout/confirm",
		"query: {action: '*'}":                                  "query.action: is compared as it is, without wildcards",
		"drop_response_headers: ['X-*']":                        "drop_response_headers[0]: not a header name",
		"fingerprint: {ignore: [$.nonce]}":                      "fingerprint.ignore[0]: not a JSON pointer",
		"missing_header: derive\n  key_from: [{json: /a/*/id}]": "key_from[0].json: not a JSON pointer",
		"release_redirects: ['/login*']":                        "release_redirects[0]: must be a path alone",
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
