package router

import (
	"fmt"
	"net/http"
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
	for _, h := range newComparison(rs, after).handovers(breaksReplay) {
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
	c := newComparison(rs, after)
	for _, h := range c.handovers(changesKeys) {
		old := h.Old.Rule
		merged := c.takesOver(h.Next, func(other *policy.Rule) bool {
			return other.Version != old.Version || changesKeys(other, old) || changesKeys(old, other)
		})
		changes = append(changes, Change{h, rs.changedSettings(after, old, h.Next.Rule), merged})
	}
	return changes
}

// VersionChanges returns the handovers to a route with another version, whether or not that is
// deliberate.
func (rs *Router) VersionChanges(after *Router) []Handover {
	return newComparison(rs, after).handovers(func(old, next *policy.Rule) bool { return old.Version != next.Version })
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
	return fmt.Sprintf("To keep the keys, %s. To discard them, %s. If you have sent only test requests, a new version is harmless. Otherwise, it lets completed and unresolved keys run again, so first read %s", keep, discard, procedure)
}
