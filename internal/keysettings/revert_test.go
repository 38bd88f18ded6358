package keysettings

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/memstore"
)

// The steps are like those of TestHistories, but "!" is followed by the reverted routes.
func TestRevertedRoutes(t *testing.T) {
	for name, steps := range map[string][]string{
		"removed":                  {"a v2", "a v2, b /b", "a, b /b!a"},
		"rolled back":              {"a v2", "a v3", "a v3", "a v2!a", "a v3"},
		"rolled back with an edit": {"a v2", "a v3", "a v2, b /b!a"},
		"new route rolled back":    {"all /", "all /, b v2", "all /!all"},
		"another route's version":  {"a, b /b v3", "a v2, b /b v3", "a v3, b /b v3"},
		"keys have expired":        {"a v2, b /b long", "2h", "a, b /b long"},
		"observe mode has no keys": {"a v2 observe, b /b", "a, b /b"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := memstore.Open(memstore.DefaultConfig())
				defer s.Close()
				for _, step := range steps {
					if d, err := time.ParseDuration(step); err == nil {
						time.Sleep(d)
						continue
					}
					description, want, _ := strings.Cut(step, "!")
					c := NewChecker(s, rules(description))
					found, err := c.Sync(t.Context())
					if got := strings.Join(c.RevertedRoutes(), " "); got != want || len(found) > 0 || err != nil {
						t.Errorf("%s: got routes %q, %d mismatches, and error %v", step, got, len(found), err)
					}
				}
			})
		})
	}
}
