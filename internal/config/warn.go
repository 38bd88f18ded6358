package config

import (
	"fmt"
	"slices"
	"strings"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
)

// Warnings are what is allowed and yet probably not meant, each with its place, in the
// order of the file. environment has the form of os.Environ.
func (c *Config) Warnings(environment []string) []Diagnostic {
	var found setting.Errors
	found.Require(len(c.Routes) > 0, "routes", "there are none: every request passes through, none is guarded")
	for i := range c.Routes {
		found.Nest(fmt.Sprintf("routes[%d]", i), c.Routes[i].Warnings())
	}
	anyone := c.withoutClients()
	found.Require(len(anyone) == 0, "routes", "the clients of %s are not told apart: if two send the same key and request, and no Authorization, both get the response of the first, with its Set-Cookie; set identity_header (or identity.jwt, tenant_header), or name the headers with their credentials in replay_scope_headers", strings.Join(anyone, ", "))
	byDefault := func(path string) bool { return c.Origin(path) == "default" }
	shared := c.Store.Type == "redis" || c.Store.Type == "postgres" && byDefault("store.postgres.table")
	found.Require(!shared || !byDefault("store.key_prefix"), "store.key_prefix", "is not set: two services on one %s take each other's keys; set a name of this service, such as \"payments:\" (or \"idem:\", if this service has keys there already)", c.Store.Type)
	found = append(found, c.withoutEffect()...)
	enforces := func(r policy.Rule) bool { return r.Mode == policy.ModeEnforce }
	if inKubernetes(environment) && slices.ContainsFunc(c.Routes, enforces) {
		found.Nest("store", c.Store.MultiInstanceWarnings())
	}
	var warnings []Diagnostic
	for _, f := range found {
		path := c.given(f.Path)
		warnings = append(warnings, Diagnostic{placeOf(c.origins, path), path, f.Message})
	}
	return sorted(warnings)
}

// withoutClients returns the names of routes whose clients send keys, and are told apart by nothing that
// was configured.
func (c *Config) withoutClients() (names []string) {
	for i, r := range c.Routes {
		told := r.IdentifiesClients() || len(r.Fingerprint.Headers)+len(r.Fingerprint.Cookies) > 0 || c.Origin(fmt.Sprintf("routes[%d].replay_scope_headers", i)) != "default"
		if r.Mode == policy.ModeEnforce && r.MissingHeader != policy.MissingDerive && !told {
			names = append(names, r.Name)
		}
	}
	return names
}

func inKubernetes(environment []string) bool {
	return slices.ContainsFunc(environment, func(entry string) bool {
		host, set := strings.CutPrefix(entry, "KUBERNETES_SERVICE_HOST=")
		return set && host != ""
	})
}

// withoutEffect finds settings of routes that change nothing. One that a route took from
// defaults may have its effect in another route.
func (c *Config) withoutEffect() setting.Errors {
	var found setting.Errors
	idle := map[string]int{} // in how many routes a setting of defaults changes nothing
	on := slices.DeleteFunc(slices.Clone(c.Routes), func(r policy.Rule) bool { return r.Mode == policy.ModeOff })
	for i := range c.Routes {
		at := fmt.Sprintf("routes[%d]", i)
		if c.Routes[i].Mode == policy.ModeOff {
			found = append(found, c.idleOff(at)...)
			continue
		}
		for _, f := range c.Routes[i].IneffectiveSettings() {
			own := join(at, f.Path)
			path := c.given(own)
			idle[path]++
			if path == own || idle[path] == len(on) {
				found = append(found, setting.Error{Path: path, Message: f.Message})
			}
		}
	}
	return found
}

// idleOff finds the settings that a route has for the day when it is on again.
func (c *Config) idleOff(route string) setting.Errors {
	var names []string
	for path := range c.origins {
		rest, own := strings.CutPrefix(path, route+".")
		name := rest[:len(rest)-len(strings.TrimLeft(rest, "abcdefghijklmnopqrstuvwxyz_"))]
		if own && name != "mode" && !slices.Contains(ownKeys(), name) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return setting.Errors{{Path: route + ".mode", Message: fmt.Sprintf("is off, so that the route's other settings (%s) have no effect; leave them out, or set mode: observe to try them", strings.Join(names, ", "))}}
}
