package validation

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

func TestSpoofedHeaders(t *testing.T) {
	rule := policy.DefaultRule()
	rule.HeaderName = policy.Names{"Idempotency-Key", "X_Request_Id"}
	rule.TenantHeader = "X-Tenant"
	rule.Identity.Headers = []string{"X-Account-Id", "X-User"}
	rule.KeyFrom = []policy.KeySource{{All: []policy.KeyPart{{JSON: "/id"}, {Header: "X-Event"}}}}
	for _, tc := range []struct {
		headers []string
		want    bool
	}{
		{nil, false},
		{[]string{"Idempotency-Key: a", "X-Tenant: t", "X-Account-Id: b", "X-User: u", "X_Request_Id: r"}, false},
		{[]string{"IDEMPOTENCY-KEY: a", "x-account-id: b", "x_request_id: c"}, false},
		{[]string{"Idempotency_Key: a"}, true},
		{[]string{"idempotency_key: a"}, true},
		{[]string{"Idempotency-Key: a", "Idempotency_Key: a"}, true},
		{[]string{"Idempotency_Key: "}, true},
		{[]string{"X_Tenant: t"}, true},
		{[]string{"X-Account_Id: a"}, true},
		{[]string{"X_Account-Id: a"}, true},
		{[]string{"X_USER: u"}, true},
		{[]string{"X_Event: e"}, true},
		{[]string{"X-Request-Id: r"}, true},
		{[]string{"X-Request_Id: r"}, true},
		{[]string{"X_Other: o", "Idempotency-Keys: a", "IdempotencyKey: a", "Authorization_: x"}, false},
	} {
		h := http.Header{}
		for _, line := range tc.headers {
			name, value, _ := strings.Cut(line, ": ")
			h.Add(name, value)
		}
		if got := newRuleHeaders(&rule).spoofedIn(h); got != tc.want {
			t.Errorf("%q: spoofedIn = %v, want %v", tc.headers, got, tc.want)
		}
	}
	plain := policy.DefaultRule()
	if newRuleHeaders(&plain).spoofedIn(http.Header{"": {"a"}, "_": {"a"}}) {
		t.Error("headers unrelated to the rule were reported as spoofed")
	}
}
