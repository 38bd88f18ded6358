package proxy

import (
	"bufio"
	"net/http"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// parseRequest builds a server-side request from a request line and header lines. The request line
// must omit the HTTP version.
func parseRequest(t testing.TB, line string, headers ...string) *http.Request {
	t.Helper()
	r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(line + " HTTP/1.1\r\n" + strings.Join(headers, "\r\n") + "\r\n\r\n")))
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	return r
}

func TestSpoofedHeaders(t *testing.T) {
	rule := ruleFor("/x", func(r *policy.Rule) {
		r.HeaderName = policy.Names{"Idempotency-Key", "X_Request_Id"}
		r.TenantHeader = "X-Tenant"
		r.Identity.Headers = []string{"X-Account-Id", "X-User"}
		r.KeyFrom = []policy.KeySource{{All: []policy.Selector{{JSON: "/id"}, {Header: "X-Event"}}}}
	})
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
		if got := newRuleHeaders(&rule).spoofedIn(parseRequest(t, "POST /x", tc.headers...).Header); got != tc.want {
			t.Errorf("%q: spoofedIn = %v, want %v", tc.headers, got, tc.want)
		}
	}
	plain := ruleFor("/x")
	if newRuleHeaders(&plain).spoofedIn(http.Header{"": {"a"}, "_": {"a"}}) {
		t.Error("headers unrelated to the rule were reported as spoofed")
	}
}
