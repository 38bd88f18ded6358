package config

import "regexp"

// removedSettings maps the path of each setting that no longer exists to the advice for its users.
// A route setting is listed once, under "defaults".
var removedSettings = map[string]string{
	"store.compress_above": "records from 256 bytes to 64 KiB are compressed automatically, unless store.encryption is configured",
	"server.status_path":   "a client learns the state of its key by retrying the request, and an operator by running `idemproxy keys show`",
	"defaults.reconcile.release_after": "resolve the keys that a lookup does not find manually, or change your service to support `on_unknown_outcome: resend` " +
		"(see docs/guides/exactly-once.md); release_after could execute a request twice, because an empty lookup does not prove that the request did not run",
	"defaults.reconcile.not_found_status": "a lookup that finds no item keeps the key held, whatever its status",
}

// routeVariable matches the prefix of a route's environment variables.
var routeVariable = regexp.MustCompile(`^IDEMPROXY_ROUTES_[0-9]+_`)

// removalMessage returns the error message for a removed setting, or "" if the setting never existed.
// The setting is identified by its environment variable, which every setting has; see envName.
func removalMessage(variable string) string {
	variable = routeVariable.ReplaceAllLiteralString(variable, envName("defaults."))
	for path, advice := range removedSettings {
		if envName(path) == variable {
			return "this setting was removed; delete it, whatever its value; instead, " + advice
		}
	}
	return ""
}
