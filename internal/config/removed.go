package config

// removedSettings maps the path of each setting that the previous version had to the advice for its users.
var removedSettings = map[string]string{
	"store.compress_above": "records above 256 bytes are compressed automatically, unless store.encryption is configured or they would still exceed 64 KiB",
}

// removalMessage returns the error message for a removed setting, or "" if the setting never existed.
// The setting is identified by its environment variable, which every setting has; see envName.
func removalMessage(variable string) string {
	for path, advice := range removedSettings {
		if envName(path) == variable {
			return "this setting was removed; delete it, whatever its value; instead, " + advice
		}
	}
	return ""
}
