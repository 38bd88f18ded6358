package config

import (
	"regexp"
	"slices"
	"strings"
)

// removedSettings maps the path of each setting or section that the previous version had to the error for its
// users. An empty value is ignored, because that version's reference file and `validate --print` contain one.
var removedSettings = map[string]string{
	"migrate": "this setting was removed; finish the migration with 0.5.0, and then delete the setting; for later changes, see docs/operations/changing-keys.md",
}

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

// removedVariable returns the error for an environment variable that belongs to one of removedSettings.
func removedVariable(name string) (message string, removed bool) {
	for path, message := range removedSettings {
		if strings.HasPrefix(name+"_", envName(path)+"_") {
			return message, true
		}
	}
	return "", false
}

// isEmpty reports whether n is null, a string that expands to nothing, or a mapping of such values.
func (d *decoder) isEmpty(n *node) bool {
	switch n.kind {
	case mapping:
		return !slices.ContainsFunc(n.pairs, func(p pair) bool { return !d.isEmpty(p.value) })
	case scalar:
		text, err := expand(n.text, d.lookupEnv)
		return err == nil && text == ""
	default:
		return n.kind == null
	}
}
