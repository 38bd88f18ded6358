package validation

import (
	"encoding/binary"
	"net/http"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/server/limits"
	"idemproxy/internal/setting"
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
func TestGzipCountsWithItsExpandedSize(t *testing.T) {
	for _, tc := range []struct{ limit, size, declared, want int }{
		{10 << 20, 200_000, 1_000_000, 1_000_000},
		{10 << 20, 200_000, 1, 200_000},
		{10 << 20, 20_000, 1 << 30, 2_000_000},
		{10 << 20, 200_000, 1 << 30, 10 << 20},
		{10 << 20, 30, 10, limits.MaxMediumBody + 1},
		{8 << 10, 30, 10, 8 << 10},
	} {
		rule := policy.DefaultRule()
		rule.KeyFrom, rule.MaxRequestBody = []policy.KeySource{{XML: "//id"}}, setting.Size(tc.limit)
		body := binary.LittleEndian.AppendUint32(make([]byte, tc.size-4), uint32(tc.declared))
		request := selector.Request{Header: policy.Header{"Content-Encoding": {"gzip"}}, Body: body}
		if got := New(&rule, nil, nil).parsedBodySize(request); got != tc.want {
			t.Errorf("%+v: got %d", tc, got)
		}
	}
}
