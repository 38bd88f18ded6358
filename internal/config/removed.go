package config

import "strings"

// removedSettings maps the path of each setting that the previous version had to the advice for its users.
// The path of a route setting is relative to the route.
var removedSettings = map[string]string{
	"store.compress_above":     "records above 256 bytes are compressed automatically, unless store.encryption is configured or they would still exceed 64 KiB",
	"reconcile.done_if.header": "set reconcile.done_if.json to a JSON pointer into the item, such as /state",
}

// removalMessage returns the error message for a removed setting, or "" if the setting never existed.
// The setting is identified by its environment variable, which every setting has; see envName.
func removalMessage(variable string) string {
	for path, advice := range removedSettings {
		if strings.HasSuffix(variable, strings.TrimPrefix(envName(path), "IDEMPROXY")) {
			return "this setting was removed; delete it, whatever its value; instead, " + advice
		}
	}
	return ""
}

// isPrintedLeftover reports whether n is the empty value that `validate --print` of 0.4.0 wrote for a removed
// setting. Copies of that output must still load.
func isPrintedLeftover(n *node, path string) bool {
	return strings.HasSuffix(path, ".reconcile.done_if.header") && n.kind == scalar && n.text == ""
}
