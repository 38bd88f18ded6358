package config

import (
	"slices"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// TestPolicies checks the statuses and the headline of each way to spell a policy, before and after
// a round trip through Print.
func TestPolicies(t *testing.T) {
	const (
		oneLine  = "on_unknown_outcome: at-least-once"
		twoLines = "on_unknown_outcome: release, release_statuses: [401, 421, 425, 429, 5xx]"
		hold     = "on_unknown_outcome: hold"
		webhook  = "preset: webhook, key_from: [{json: /id}], "
		form     = "preset: form, identity: {from: [{cookie: s}]}, "
	)
	for _, c := range []struct {
		defaults, route  string
		released         []int // among 400, 429, 500, and 502
		level, exception string
	}{
		{"", oneLine, []int{429, 500, 502}, "at least once", ""},
		{oneLine, "", []int{429, 500, 502}, "at least once", ""},
		{oneLine, form, []int{429, 500, 502}, "at least once", ""},
		{"", webhook + oneLine, []int{400, 429, 500, 502}, "at least once", ""},
		{oneLine, "release_statuses: [4xx]", []int{400, 429, 500, 502}, "at least once", ""},
		{"unknown_statuses: [408, 502]", oneLine, []int{429, 500, 502}, "at least once", ""},
		{oneLine, hold, []int{429}, "at most once", ""},
		{oneLine, webhook + hold, []int{400, 429, 500, 502}, "at most once", "runs again after a 500, 502, or 504"},
		{"", twoLines, []int{429, 500, 502}, "at least once", ""},
		{twoLines, hold, []int{429, 500, 502}, "at most once", "runs again after a 500, 502, or 504"},
		{"", "on_unknown_outcome: release", []int{429}, "at least once", "a 500 is replayed"},
		{"", "on_unknown_outcome: release, release_statuses: [5xx]", []int{500, 502}, "at least once", "a 401 or 429 is replayed"},
		{"unknown_statuses: [5xx]", "release_statuses: [503]", nil, "at most once", ""},
		{"", "reference: {json: '/$${id}'}", []int{429}, "at most once", ""},
	} {
		text := "defaults: {" + c.defaults + "}\nroutes: [{name: a, path: /a, " + c.route + "}]"
		t.Run(text, func(t *testing.T) {
			cfg := load(t, text)
			var printed strings.Builder
			if err := cfg.Print(&printed); err != nil {
				t.Fatal(err)
			}
			original, reloaded := &cfg.Routes[0], &load(t, printed.String()).Routes[0]
			for _, r := range []*policy.Rule{original, reloaded} {
				released := slices.DeleteFunc([]int{400, 429, 500, 502}, func(status int) bool { return !r.Releases(status) })
				g := r.Guarantee(nil)
				_, exception, _ := strings.Cut(g.Qualifier, ", but ")
				if !slices.Equal(released, c.released) || g.Level != c.level || exception != c.exception {
					t.Errorf("got %v, %q, %q; want %v, %q, %q", released, g.Level, exception, c.released, c.level, c.exception)
				}
			}
			for status := 200; status < 600; status++ {
				if original.IsUnknownOutcome(status) != reloaded.IsUnknownOutcome(status) {
					t.Errorf("the printed file treats %d differently", status)
				}
			}
			if !slices.Equal(original.MethodsForDigest(), reloaded.MethodsForDigest()) {
				t.Error("the printed file has other key settings")
			}
		})
	}
}
