package router

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"idemproxy/internal/dedup/policy"
)

const procedure = "docs/operations/upgrades.md#change-the-store-or-key-settings"

// A ReloadError lists the changes that would make retries execute again or be rejected.
type ReloadError []string

// Error implements error. It returns one line for each change.
func (e ReloadError) Error() string { return strings.Join(e, "\n") }

// CheckReload returns a ReloadError if replacing rs with the given Router would cause a retry to be
// executed again or rejected.
func (rs *Router) CheckReload(after *Router) error {
	var errs ReloadError
	for _, c := range rs.KeyChanges(after) {
		errs = append(errs, c.Path()+": "+c.Message())
	}
	breaksReplay := func(old, next *policy.Rule) bool { return old.BreaksReplay(next) != "" }
	for _, h := range rs.handovers(after, breaksReplay) {
		errs = append(errs, fmt.Sprintf("routes[%d].%s: changes how requests on route %q are compared, so retries of earlier requests would be rejected instead of replayed; undo the change, or restart the proxy to accept that; see %s",
			h.Next.Index, h.Old.Rule.BreaksReplay(h.Next.Rule), h.Old.Rule.Name, procedure))
	}
	if errs == nil {
		return nil
	}
	return errs
}

// A Handover is an old route, and the next route for some of its requests.
type Handover struct {
	Old, Next *Route
	Requests  []*http.Request // samples
}

// A Change is a Handover after which the requests have other keys.
type Change struct {
	Handover
	Settings []string // those that differ; never empty
	// Merged means that Next also gets the requests of another old route, whose key settings differ
	// from Old's. No edit of Next can then keep the keys of both.
	Merged bool
}

// KeyChanges returns the changes that would cause a retry to be executed again if the given Router
// replaced rs.
func (rs *Router) KeyChanges(after *Router) (changes []Change) {
	changesKeys := func(old, next *policy.Rule) bool { return len(rs.changedSettings(after, old, next)) > 0 }
	for _, h := range rs.handovers(after, changesKeys) {
		isRival := func(other, next *policy.Rule) bool {
			differs := other.Version != h.Old.Rule.Version ||
				changesKeys(other, h.Old.Rule) || changesKeys(h.Old.Rule, other)
			return next == h.Next.Rule && differs
		}
		merged := len(rs.handovers(after, isRival)) > 0
		changes = append(changes, Change{h, rs.changedSettings(after, h.Old.Rule, h.Next.Rule), merged})
	}
	return changes
}

// VersionChanges returns the handovers to a route with another version, whether or not that is
// deliberate.
func (rs *Router) VersionChanges(after *Router) []Handover {
	return rs.handovers(after, func(old, next *policy.Rule) bool { return old.Version != next.Version })
}

// changedSettings is like policy.Rule.ChangesKeys. But if old was deleted, a version that next
// already had is no sign that the operator wants to discard old's keys.
func (rs *Router) changedSettings(after *Router, old, next *policy.Rule) []string {
	if old.Version == next.Version || after.named(old.Name) != nil {
		return old.ChangesKeys(next)
	}
	if earlier := rs.named(next.Name); earlier == nil || earlier.Version != next.Version {
		return old.ChangesKeys(next)
	}
	sameVersion := *next
	sameVersion.Version = old.Version
	return append([]string{"version"}, old.ChangesKeys(&sameVersion)...)
}

// named returns the rule with the given name, or nil.
func (rs *Router) named(name string) *policy.Rule {
	for _, rt := range rs.all {
		if rt.Rule.Name == name {
			return rt.Rule
		}
	}
	return nil
}

// Path returns the path of the first setting that differs, such as "routes[1].identity_header".
func (c Change) Path() string { return fmt.Sprintf("routes[%d].%s", c.Next.Index, c.Settings[0]) }

// Message describes the change and its remedies.
func (c Change) Message() string {
	old, next, settings := c.Old.Rule.Name, c.Next.Rule.Name, strings.Join(c.Settings, ", ")
	problem := fmt.Sprintf("route %q differs from its earlier configuration in %s", next, settings)
	if old != next {
		problem = fmt.Sprintf("route %q takes over requests from route %q but differs in %s", next, old, settings)
	}
	return fmt.Sprintf("key settings changed: %s, so retries of earlier requests would execute again. %s", problem, c.remedy())
}

// remedy gives two ways to end the error, of which the first keeps the keys.
func (c Change) remedy() string {
	old, next, settings := c.Old.Rule.Name, c.Next.Rule.Name, strings.Join(c.Settings, ", ")
	keep := fmt.Sprintf("set %s as on route %q before this change", settings, old)
	switch {
	case c.Merged && old == next:
		keep = fmt.Sprintf("restore the earlier %s, and the routes whose requests it has taken over", settings)
	case c.Merged, !c.Old.Rule.CanPassKeysTo(c.Next.Rule):
		keep = fmt.Sprintf("leave these requests on route %q as it was", old)
	case old == next:
		keep = "restore the earlier " + settings
	}
	discard := fmt.Sprintf("give route %q a version that you have not used before", next)
	if c.Merged && old != next {
		discard = fmt.Sprintf("give these requests a route of their own, with a version that you have not used before; a new version on route %q would discard its other keys too", next)
		if c.Settings[0] == "version" {
			discard += fmt.Sprintf(". To delete route %q, first deploy it with the key settings and version of route %q", old, next)
		}
	}
	return fmt.Sprintf("To keep the keys, %s. To discard them, %s. If you have sent only test requests, a new version is harmless. Otherwise, it lets completed and held keys run again, so first read %s", keep, discard, procedure)
}

// handovers returns the pairs of an old and a next route that enforce the same request and satisfy
// match. It finds these pairs by routing sample requests, so the routes' names don't matter.
func (rs *Router) handovers(after *Router, match func(old, next *policy.Rule) bool) (found []Handover) {
	for _, a := range rs.all {
		for _, b := range after.all {
			if !match(a.Rule, b.Rule) {
				continue
			}
			for _, r := range sampleRequests(a.Rule, b.Rule) {
				old, next := rs.Match(r, nil), after.Match(r, nil)
				if !isEnforced(old) || !isEnforced(next) || !match(old.Rule, next.Rule) {
					continue
				}
				i := slices.IndexFunc(found, func(h Handover) bool { return h.Old == old && h.Next == next })
				if i < 0 {
					i, found = len(found), append(found, Handover{Old: old, Next: next})
				}
				found[i].Requests = append(found[i].Requests, r)
			}
		}
	}
	return found
}

// sampleRequests returns requests that match both rules, if the rules overlap. The requests are
// chosen to match as few other rules as possible.
func sampleRequests(a, b *policy.Rule) (requests []*http.Request) {
	common, ok := commonPath(a.Path, b.Path)
	if !ok {
		return nil
	}

	query, header := url.Values{}, http.Header{}
	for _, rule := range []*policy.Rule{a, b} {
		for name, value := range rule.Query {
			query.Set(name, value)
		}
		for name, value := range rule.Headers {
			header.Set(name, value)
		}
	}

	// Try three paths: the common path; its parent, which a pattern ending in a slash or {$} also
	// matches; and a path that is too deep for any wildcard other than {rest...}.
	for _, p := range []string{common, path.Dir(common), common + strings.Repeat("/any", 32)} {
		u, err := url.Parse(p)
		if err != nil {
			u = &url.URL{Path: p}
		}
		u.RawQuery = query.Encode()
		for _, method := range a.Methods {
			requests = append(requests, &http.Request{
				Method: method, Host: cmp.Or(a.Host, b.Host), URL: u, Header: header,
			})
		}
	}
	return requests
}

// commonPath returns a path that matches both patterns. It returns false if the patterns have
// different literals in the same segment.
func commonPath(a, b string) (common string, ok bool) {
	x, y := strings.Split(a, "/")[1:], strings.Split(b, "/")[1:]
	literal := func(segments []string, i int) string {
		if i >= len(segments) || strings.HasPrefix(segments[i], "{") {
			return ""
		}
		return segments[i]
	}
	for i := range max(len(x), len(y)) {
		s, t := literal(x, i), literal(y, i)
		if s != "" && t != "" && !strings.EqualFold(s, t) {
			return "", false
		}
		common += "/" + cmp.Or(s, t, "any")
	}
	return common, true
}

// isEnforced reports whether rt, which may be nil, is in enforce mode.
func isEnforced(rt *Route) bool { return rt != nil && rt.Rule.Mode == policy.ModeEnforce }
