package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// The upstream echoes the Origin, so its recorded CORS headers are valid only for the first
// request's origin.
func TestCORS(t *testing.T) {
	executed := 0
	url := serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Access-Control-Allow-Origin", r.Header.Get("Origin"))
		w.Header().Set("Access-Control-Max-Age", "7")
		if r.Method != http.MethodOptions {
			executed++
		}
	})
	allow := func(r *policy.Rule) { r.CORS.Origins = []string{"https://a", "https://b"} }
	f := newTestProxy(t, options(url, ruleFor("/own"), ruleFor("/cors", allow), ruleFor("/seen", allow, func(r *policy.Rule) { r.Mode = policy.ModeObserve }),
		ruleFor("/soap", func(r *policy.Rule) { r.Headers = map[string]string{"SOAPAction": "read"} }),
		ruleFor("/soap", allow, func(r *policy.Rule) { r.Name, r.Headers = "pay", map[string]string{"SOAPAction": "pay"} })))

	preflight := func(path, origin, method string) string {
		return fmt.Sprintf("OPTIONS %s HTTP/1.1\r\nHost: x\r\nOrigin: %s\r\nAccess-Control-Request-Method: %s\r\nAccess-Control-Request-Headers: idempotency-key,x-any\r\n\r\n", path, origin, method)
	}
	fromUpstream := []string{"7"}
	for i, c := range []struct {
		request, origin string
		maxAge          []string // set only if the upstream's CORS headers are kept
	}{
		{preflight("/own", "https://a", "POST"), "https://a", fromUpstream},
		{preflight("/cors", "https://a", "GET"), "https://a", fromUpstream},
		{preflight("/seen", "https://a", "POST"), "https://a", fromUpstream},
		{"OPTIONS /cors HTTP/1.1\r\nHost: x\r\nOrigin: https://c\r\n\r\n", "https://c", fromUpstream},
		{preflight("/CORS/", "https://a", "PUT"), "https://a", nil},
		{preflight("/soap", "https://b", "POST"), "https://b", nil},
		{preflight("/cors", "https://c", "POST"), "", nil},

		{post("/own", "1", "Origin: https://a"), "https://a", fromUpstream},
		{post("/own", "1", "Origin: https://a"), "https://a", fromUpstream},
		{post("/own", "1", "Origin: https://b"), "", nil},
		{post("/own", "1"), "https://a", fromUpstream},
		{post("/cors", "2", "Origin: https://a"), "https://a", nil},
		{post("/cors", "2", "Origin: https://b"), "https://b", nil},
		{post("/cors", "2", "Origin: https://c"), "", nil},
		{post("/cors", "2"), "", nil},
		{post("/cors", "", "Origin: https://b"), "https://b", nil},
		{strings.Replace(post("/cors", "3", "Origin: https://a", "X-HTTP-Method-Override: POST", "Access-Control-Request-Method: GET"), "POST", "OPTIONS", 1), "https://a", nil},
	} {
		res, _ := f.send(c.request)
		h := res.Header
		if fmt.Sprint(h.Get(allowOrigin), h["Access-Control-Max-Age"]) != fmt.Sprint(c.origin, c.maxAge) {
			t.Errorf("case %d (%.20s…): got %d %v, want origin %q and max age %q", i, c.request, res.StatusCode, h, c.origin, c.maxAge)
		}
	}
	if executed != 2 {
		t.Errorf("got %d executions, want 2", executed)
	}
}
