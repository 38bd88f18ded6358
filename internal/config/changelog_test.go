package config_test

import (
	"slices"
	"testing"

	"idemproxy/internal/config"
	"idemproxy/test/support/changelog"
)

func TestNewSettingsAreListed(t *testing.T) {
	changelog.CheckRollbackTable(t, additions(changelog.PreviousSchema(t), changelog.ParseSchema(t, config.Schema()), ""), false)
}

// additions returns the settings and values below path that are in current but not in old. A new
// section counts as one setting. Route settings are named relative to the route.
func additions(old, current *changelog.Schema, path string) (added []string) {
	if path == ".defaults" || path == ".routes[]" {
		path = ""
	}
	if old == nil {
		return []string{path[1:]}
	}
	for _, v := range current.Values() {
		if !slices.Contains(old.Values(), v) {
			added = append(added, path[1:]+": "+v)
		}
	}
	if current.Items != nil {
		added = append(added, additions(old.Items, current.Items, path+"[]")...)
	}
	for name, property := range current.Properties {
		added = append(added, additions(old.Properties[name], property, path+"."+name)...)
	}
	return added
}
