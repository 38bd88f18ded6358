package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
)

// TestCORS makes requests from pages on two different origins to an upstream that has no CORS
// support. The route allows only one of the origins.
func TestCORS(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprint(w, "<link rel=icon href=data:,>")
	}))
	t.Cleanup(shop.Close)
	p := start(t, setup{upstream: u.URL, routes: fmt.Sprintf("[{name: payments, path: /pay, cors: {origins: [%q], credentials: true}}]", shop.URL)})
	p.sendHanging(t, u, "/pay", "hang-1")
	post := func(b *tab, key, body string) string {
		return js[string](b, fmt.Sprintf(`fetch(%q, {method: "POST", credentials: "include", headers: {"Idempotency-Key": %q, "Content-Type": "application/json"}, body: %q}).then(
			async (r) => [r.status, r.headers.get("X-Idempotent-Replay"), r.headers.get("Retry-After") !== null, await r.text()].join(" "),
			() => "network error")`, p.url+"/pay", key, body))
	}
	b := openUnrestricted(t, shop.URL)
	for _, c := range []struct{ key, body, want string }{
		{"pay-1", "{}", `201  false {"execution": 1}`},
		{"pay-1", "{}", `201 true false {"execution": 1}`},
		{"pay-1", "[]", `422  false {"type":"urn:idemproxy:problem:key_reuse"`},
		{"hang-1", "{}", `409  true {"type":"urn:idemproxy:problem:in_progress"`},
		{"", "{}", `400  false {"type":"urn:idemproxy:problem:invalid_key"`},
	} {
		if got := post(b, c.key, c.body); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s %s: got %s, want %s", c.key, c.body, got, c.want)
		}
	}
	other := openUnrestricted(t, strings.Replace(shop.URL, "127.0.0.1", "localhost", 1))
	got := []string{post(other, "pay-1", "{}"), post(other, "pay-2", "{}")}
	if want := []string{"network error", "network error"}; !slices.Equal(got, want) || u.executed("pay-1") != 1 || u.executed("pay-2") != 0 {
		t.Errorf("other origin: got %q with %d and %d executions, want network errors with 1 and 0", got, u.executed("pay-1"), u.executed("pay-2"))
	}
}
