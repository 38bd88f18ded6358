package limits

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// The abuse suite checks the memory that such requests take.
func TestLongQueryAndManyCookiesAreForwardedUnchanged(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartInContainer(t, 128*harness.MiB, harness.Config{
		UpstreamURL: up.URL, Store: harness.MemoryStore(), Routes: harness.PaymentsRoute,
	})
	query, cookies := "?z=%;"+strings.Repeat("&a=1", 2000), strings.Repeat("c=1;", 10_000)
	for range 5 { // together, these would exceed the limit on cookies
		for _, path := range []string{"/pay", "/unguarded"} {
			req := harness.Request{Target: path + query, Key: harness.NewKey(), Header: []string{"Cookie: " + cookies}}
			p.Send(t, req).WantFresh(t, 201)
			if got := up.Last(t); got.Target != req.Target || got.Header.Get("Cookie") != cookies {
				t.Fatalf("%s: the upstream got another query or other cookies", path)
			}
		}
	}
}
