package validation

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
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

// An ordinary gzip webhook must not share the few parsers of huge bodies, and a tiny one must not
// take those of medium ones.
func TestGzipCountsWithItsLargestExpansion(t *testing.T) {
	rule := policy.DefaultRule()
	rule.KeyFrom, rule.MaxRequestBody = []policy.KeySource{{XML: "//id"}}, 10<<20
	for size, want := range map[int]int{30: 100 << 10, 20_000: 2_000_000, 200_000: 10 << 20} {
		request := selector.Request{Header: policy.Header{"Content-Encoding": {"gzip"}}, Body: make([]byte, size)}
		if got := New(&rule, nil, nil).parsedBodySize(request); got != want {
			t.Errorf("%d bytes count as %d, want %d", size, got, want)
		}
	}
}
