package config

import (
	"fmt"
	"reflect"
	"strings"
)

// A Setting is an effective configuration value, prepared for display.
type Setting struct {
	// Path is the setting's dotted name within the route, such as fingerprint.body.
	Path string `json:"path"`
	// Value uses the configuration file's syntax, with secrets redacted.
	Value any `json:"value"`
	// From is the source of the value: either "preset NAME" or the result of Config.Origin.
	From string `json:"from"`
}

// RouteSettings returns the effective settings of the route at the given index, in declaration
// order.
func (c *Config) RouteSettings(route int) []Setting {
	section := fmt.Sprintf("routes[%d]", route)
	var all []Setting
	walkLeaves(reflect.ValueOf(c.Routes[route]), section, func(path string, field reflect.Value) {
		if field.Kind() == reflect.Pointer && field.IsNil() {
			return
		}
		from := c.Origin(path)
		if setByPreset(c.origins, path) {
			from = "preset " + string(c.Routes[route].Preset)
		}
		all = append(all, Setting{strings.TrimPrefix(path, section+"."), printable(field, path), from})
	})
	return all
}
