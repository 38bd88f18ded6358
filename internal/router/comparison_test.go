package router

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// TestComparisonAgreesWithAllPairs checks on random tables that sharing samples between pairs of
// routes changes no result.
func TestComparisonAgreesWithAllPairs(t *testing.T) {
	changed, merged := 0, 0
	for seed := range uint64(400) {
		random := rand.New(rand.NewPCG(seed, 0))
		rules := randomRules(random, nil)
		before, _ := New(rules)
		after, _ := New(randomRules(random, rules))

		var got, want []string
		for _, c := range before.KeyChanges(after) {
			got = append(got, fmt.Sprint(describeHandover(c.Handover), c.Merged))
			changed++
			if c.Merged {
				merged++
			}
		}
		for _, h := range before.VersionChanges(after) {
			got = append(got, describeHandover(h))
		}

		changesKeys := func(old, next *policy.Rule) bool { return len(before.changedSettings(after, old, next)) > 0 }
		for _, h := range allPairs(before, after, changesKeys) {
			old := h.Old.Rule
			rivals := allPairs(before, after, func(other, next *policy.Rule) bool {
				differs := other.Version != old.Version || changesKeys(other, old) || changesKeys(old, other)
				return next == h.Next.Rule && differs
			})
			want = append(want, fmt.Sprint(describeHandover(h), len(rivals) > 0))
		}
		for _, h := range allPairs(before, after, func(old, next *policy.Rule) bool { return old.Version != next.Version }) {
			want = append(want, describeHandover(h))
		}

		if !slices.Equal(got, want) {
			t.Fatalf("seed %d:\n got %q\nwant %q", seed, got, want)
		}
	}
	if merged == 0 || merged == changed {
		t.Errorf("%d of %d changes are merged, want both kinds", merged, changed)
	}
}

// allPairs is like comparison.handovers, but routes the samples of every pair.
func allPairs(before, after *Router, match func(old, next *policy.Rule) bool) (found []Handover) {
	for _, a := range before.all {
		for _, b := range after.all {
			if !match(a.Rule, b.Rule) {
				continue
			}
			for _, r := range sampleRequests(a.Rule, b.Rule) {
				old, next := before.Match(r, nil), after.Match(r, nil)
				if !isEnforced(old) || !isEnforced(next) || !match(old.Rule, next.Rule) {
					continue
				}
				i := slices.IndexFunc(found, func(h Handover) bool { return h.Old == old && h.Next == next })
				if i < 0 {
					i = len(found)
					found = append(found, Handover{Old: old, Next: next})
				}
				found[i].Requests = append(found[i].Requests, r)
			}
		}
	}
	return found
}

// describeHandover lists h's routes and its distinct requests.
func describeHandover(h Handover) string {
	requests := map[string]bool{}
	for _, r := range h.Requests {
		requests[fmt.Sprint(r.Method, " ", r.Host, r.URL, r.Header)] = true
	}
	return fmt.Sprint(h.Old.Index, h.Next.Index, slices.Sorted(maps.Keys(requests)))
}

// randomRules returns a valid table that keeps most of the earlier rules.
func randomRules(random *rand.Rand, earlier []policy.Rule) (rules []policy.Rule) {
	pick := func(values ...string) string { return values[random.IntN(len(values))] }
	conditions := func(names ...string) map[string]string {
		all := map[string]string{}
		for _, name := range names {
			if random.IntN(5) == 0 {
				all[name] = pick("1", "2")
			}
		}
		return all
	}

	for i := range 8 {
		rule := ruleFor(pick("/a", "/a", "/A", "/a/", "/a/{$}", "/a/b", "/a/{x}", "/{x}/b", "/a.json", "/a.php", "/b", "/{rest...}"))
		rule.Name = fmt.Sprint(pick("r", "r", "s"), i)
		rule.Host = pick("", "", "a.example", "A.example", "b.example")
		rule.Methods = [][]string{{"POST"}, {"PUT"}, {"POST", "PUT"}}[random.IntN(3)]
		rule.Query = conditions("do", "v")
		rule.Headers = conditions("Action")
		if i < len(earlier) && random.IntN(3) > 0 {
			rule = earlier[i]
		}
		if random.IntN(3) == 0 {
			rule.Mode = policy.Mode(pick("enforce", "enforce", "enforce", "observe", "off"))
			rule.Version = pick("", "", "2")
			rule.TenantHeader = pick("", "X-Tenant")
			rule.ScopeByRoute = new(random.IntN(2) == 0)
		}
		if _, errs := New(append(slices.Clone(rules), rule)); len(errs) == 0 {
			rules = append(rules, rule)
		}
	}
	return rules
}
