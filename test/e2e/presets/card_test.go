package presets

import (
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// TestCardForm runs the guide's recipe for a form that has a new card token with each click, and
// shows what each of its two settings prevents.
func TestCardForm(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../../../docs/guides/forms.md")
	if err != nil {
		t.Fatal(err)
	}
	recipe := regexp.MustCompile("(?s)## Card forms.*?routes:\n(.*?)```").FindStringSubmatch(string(guide))[1]
	shop := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Location", "/thanks")
		if strings.Contains(string(r.Body), "expired") {
			w.Header().Set("Location", "/checkout/declined")
		}
		w.WriteHeader(http.StatusSeeOther)
	}
	for without, charges := range map[string]int{"nothing": 1, "fingerprint": 2, "release_redirects": 0} {
		t.Run("without "+without, func(t *testing.T) {
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), shop, strings.Replace(recipe, without+":", "#", 1))
			for _, token := range []string{"expired", "first-click", "second-click"} {
				req := harness.FormRequest("/checkout", "item=tea&card_token="+token)
				req.Header = append(req.Header, "Cookie: PHPSESSID=session-of-ann")
				p.Send(t, req)
			}
			up.WantExecutions(t, 1+charges)
		})
	}
}
