package keysettings

import (
	"slices"

	"idemproxy/internal/router"
)

// RevertedRoutes returns the names of the routes that have lost their version or returned to an
// earlier one, while keys of the abandoned version may be alive, as of the latest Sync. That is not
// a mismatch, because a rollback must start, and because an old instance in a rolling update looks
// the same.
func (c *Checker) RevertedRoutes() (names []string) {
	own := c.ownRouter()
	var earlier []*router.Router
	for _, t := range c.synced {
		stored := c.routerOf(t)
		for _, h := range stored.VersionChanges(own) {
			if t.Lifetimes[h.Old.Index] > 0 && (h.Next.Rule.Version == "" || hadVersion(earlier, h)) {
				names = append(names, h.Next.Rule.Name)
			}
		}
		earlier = append(earlier, stored)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// hadVersion reports whether one of the routers gave one of h's requests the version of h.Next.
func hadVersion(routers []*router.Router, h router.Handover) bool {
	for _, rs := range routers {
		for _, r := range h.Requests {
			if rt := rs.Match(r, nil); rt != nil && rt.Rule.Version == h.Next.Rule.Version {
				return true
			}
		}
	}
	return false
}
