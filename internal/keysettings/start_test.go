package keysettings

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

func newStore(t *testing.T) driver.Store {
	s := memstore.Open(memstore.DefaultConfig())
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func serve(t *testing.T, s driver.Store, all []policy.Rule) {
	t.Helper()
	if _, err := NewChecker(s, all).Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func check(t *testing.T, s driver.Store, all []policy.Rule) []Mismatch {
	mismatches, _ := NewChecker(s, all).Check(t.Context()) // fails only before the first start
	return mismatches
}

// Each step is a configuration that starts. A suffix says that its start is "blocked", that it
// serves "unchecked" because the store was down, or that its entry is "unmarked", as after an
// instance has served in spite of a mismatch.
func TestStarts(t *testing.T) {
	for name, steps := range map[string][]string{
		"identity added":            {"a", "a identity!blocked", "a identity!blocked", "a", "a identity v2"},
		"second route":              {"all /", "all /, b identity!blocked", "all /, b", "all /, b identity!blocked"},
		"identity omitted":          {"all / identity", "all / identity, b!blocked"},
		"version omitted":           {"all /", "all / v2", "all / v2, b!blocked"},
		"renamed":                   {"a", "b identity!blocked"},
		"crash after a mismatch":    {"a", "a, b /b", "a identity!unchecked", "a", "a identity"},
		"rollback":                  {"all /", "all /, b identity v2", "all /"},
		"upgrade with a mismatch":   {"a!unmarked", "a identity!unmarked", "a identity"},
		"protected after upgrade":   {"a!unmarked", "a", "a, b /b", "a identity, b /b!blocked"},
		"shared prefix":             {"a!unmarked", "other identity", "a, b /b", "other identity!unchecked", "other identity"},
		"deleted route":             {"all /, b identity", "all /", "all /", "renamed /", "all / tenant!blocked"},
		"deleted versioned route":   {"all /, b identity v2", "all /"},
		"narrowed route":            {"all /, b /b/ identity", "all /, b /b/c identity!blocked"},
		"webhook added":             {"all /", "all /, b webhook", "all /, b webhook", "all / identity, b webhook!blocked"},
		"added webhook changed":     {"all /", "all /, b webhook", "all /, b webhook tenant!blocked", "all /"},
		"added webhook moved":       {"all /", "all /, b webhook", "all /, b /b webhook"},
		"edit after a rollback":     {"all /", "all / identity v2", "all /", "all /, b"},
		"mistake after a rollback":  {"all / identity v2", "all /", "all / identity v2", "all / identity v2, b!blocked"},
		"mistake in observe mode":   {"all / v2", "all / v2, b observe", "all / v2, b!blocked"},
		"first route deleted":       {"b identity", "all /, b identity", "all /"},
		"rollback to a mismatch":    {"all /!unmarked", "all /, b identity", "all /, b", "all /, b identity"},
		"webhook with derived keys": {"all / derived", "all / derived, b webhook!blocked"},
		"same key IDs":              {"a jwks-a", "a jwks-a fingerprint", "a jwks-b"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t)
			for _, step := range steps {
				description, how, _ := strings.Cut(step, "!")
				blocked := slices.ContainsFunc(check(t, s, rules(description)), func(m Mismatch) bool { return m.BlocksStart })
				if want := how == "blocked" || how == "unchecked"; blocked != want {
					t.Fatalf("%s: got blocked = %v", step, blocked)
				}
				if how != "blocked" {
					serve(t, s, rules(description))
				}
				if how == "unmarked" {
					_ = driver.Update(t.Context(), s, entryID, 0, func(e driver.Entry) ([]byte, error) {
						return bytes.ReplaceAll(e.Data, []byte(`,"intact":true`), nil), nil
					})
				}
			}
		})
	}
}

// The test reads each message as an operator would, for every pair of these configurations.
func TestFollowingAdviceOnceEndsTheError(t *testing.T) {
	var configurations []string
	variants := []string{"", " identity", " identity tenant", " v2", " identity v2", " scoped", " webhook"}
	for _, all := range variants {
		configurations = append(configurations, "all /"+all)
		for _, second := range variants {
			configurations = append(configurations, "all /"+all+", pay"+second)
		}
	}
	followed := 0
	for _, before := range configurations {
		s := newStore(t)
		serve(t, s, rules(before))
		for _, after := range configurations {
			kept, discarded := rules(after), rules(after)
			for _, m := range check(t, s, rules(after)) {
				kept, discarded = keep(t, m.Message(), rules(before), kept), discard(m.Message(), discarded)
				followed++
			}
			for _, m := range append(check(t, s, kept), check(t, s, discarded)...) {
				t.Fatalf("from %q to %q, the advice leads to: %s", before, after, m.Message())
			}
		}
	}
	if followed == 0 {
		t.Error("no change got any advice")
	}
}

var (
	routeNames = regexp.MustCompile(`route "(\w+)"(?: takes over requests from route "(\w+)")?`)
	copyAdvice = regexp.MustCompile(`To keep the keys, (?:set (.+) as on route|restore the earlier (.+?)(?:\. |, and ))`)
)

func named(all []policy.Rule, name string) *policy.Rule {
	return &all[slices.IndexFunc(all, func(r policy.Rule) bool { return r.Name == name })]
}

// keep follows a message's first remedy.
func keep(t *testing.T, message string, before, after []policy.Rule) []policy.Rule {
	// restore a deleted route, or remove an added one
	if strings.Contains(message, "leave these requests on route") {
		return append(after[:1], before[1:]...)
	}
	if strings.Contains(message, "and the routes whose requests") {
		after = append(after[:1], before[1:]...)
	}
	names, advice := routeNames.FindStringSubmatch(message), copyAdvice.FindStringSubmatch(message)
	next, old := named(after, names[1]), named(before, cmp.Or(names[2], names[1]))
	for setting := range strings.SplitSeq(advice[1]+advice[2], ", ") {
		switch setting {
		case "version":
			next.Version = old.Version
		case "header_name":
			next.HeaderName = old.HeaderName
		case "identity_header":
			next.IdentityHeader = old.IdentityHeader
		case "tenant_header":
			next.TenantHeader = old.TenantHeader
		case "scope_by_route":
			next.ScopeByRoute = old.ScopeByRoute
		case "key_from":
			next.KeyFrom = old.KeyFrom
		default:
			t.Fatalf("unexpected setting in: %s", message)
		}
	}
	return after
}

// discard follows a message's second remedy.
func discard(message string, after []policy.Rule) []policy.Rule {
	name := routeNames.FindStringSubmatch(message)[1]
	if strings.Contains(message, "a route of their own") {
		name, after = "own", append(after, rules("own")...)
	}
	named(after, name).Version = "unused"
	return after
}
