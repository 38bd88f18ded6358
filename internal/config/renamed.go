package config

import (
	"regexp"
	"strings"
)

// renamedSettings maps the previous version's name of a setting to its current one. Route settings are named
// relative to the route.
var renamedSettings = map[string]string{
	"upstream.connect_timeout": "server.outage_timeout",
	"wait_timeout":             "in_flight_wait",
}

// These match the start of a route setting's path and of its environment variable.
var (
	routePrefix         = regexp.MustCompile(`^(defaults|routes\[\d+\])\.`)
	routeVariablePrefix = regexp.MustCompile(`^IDEMPROXY_(DEFAULTS_|ROUTES_\d+_)?`)
)

// successorOf returns the current name of a setting that was renamed, or "".
func successorOf(path string) string { return renamedSettings[routePrefix.ReplaceAllString(path, "")] }

// WasRenamed reports whether path is the previous version's name of a setting. No such setting affects keys.
func WasRenamed(path string) bool { return successorOf(path) != "" }

func renameAdvice(successor string) string {
	return "this setting was removed; use " + successor + ", which has the same meaning"
}

// renamedVariable returns the old path and the current variable, if name is the variable of a renamed setting.
func renamedVariable(name string) (path, successor string) {
	prefix := routeVariablePrefix.FindString(name)
	variable := func(path string) string { return prefix + strings.TrimPrefix(envName(path), envName("")) }
	for old, current := range renamedSettings {
		if name == variable(old) {
			return old, variable(current)
		}
	}
	return "", ""
}
