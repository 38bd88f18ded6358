package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestGETAndEquals(t *testing.T) {
	const (
		get      = "methods: [GET], missing_header: derive, key_from: [{query: id}], "
		derive   = "missing_header: derive, key_from: "
		selector = "only with keys from selectors"
		leaks    = "anyone who has the URL"
		onlyAll  = `equals: is allowed only inside an "all" source`
	)
	for _, tc := range []struct{ defaults, route, want string }{
		{"", get + "record_response: status", ""},
		{"", get + "preset: webhook", ""},
		{"", get + "identity_header: X-Account", ""},
		{"", get + "identity: {from: [{cookie: sid}]}", ""},
		{"", get + "tenant_header: X-Tenant", leaks},
		{"", get + "identity: {from: [{cookie: sid}, {query: user}]}", leaks},
		{"", get + "identity: {from: [{cookie: sid}], on_missing: anonymous}", leaks},
		{"", "methods: [GET], record_response: status", selector},
		{"", "methods: [GET], identity_header: X-Account, " + derive + "[{query: id}, {fingerprint: 1m}]", selector},
		{"methods: [GET]", "record_response: status, " + derive + "[{query: id}]", "defaults.methods: must be set on a route"},
		{"", derive + "[{all: [{json: /op, equals: a}, {json: /id}]}]", ""},
		{"", derive + "[{all: [{json: /op, equals: a}]}]", "the same key"},
		{"", derive + "[{json: /op, equals: a}]", onlyAll},
		{"", "identity: {from: [{json: /op, equals: a}]}", onlyAll},
		{"", "reference: {json: /op, equals: a}", onlyAll},
	} {
		text := fmt.Sprintf("upstream: {url: 'http://app'}\ndefaults: {%s}\nroutes: [{name: a, path: /a, %s}]", tc.defaults, tc.route)
		_, err := Load(Sources{Text: text})
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got error %v, want %q", text, err, tc.want)
		}
	}
}
