package config_test

import (
	"slices"
	"strings"
	"testing"

	"idemproxy/internal/config"
	"idemproxy/test/support/changelog"
)

const removedHeading = "### Removed"

func TestNewSettingsAreListed(t *testing.T) {
	changelog.CheckRollbackTable(t, additions(changelog.PreviousSchema(t), changelog.ParseSchema(t, config.Schema()), ""), false)
}

// TestRemovedSettingsAreListed checks that CHANGELOG.md lists each setting and value that only the previous
// version has, and that the error for a renamed setting names its successor.
func TestRemovedSettingsAreListed(t *testing.T) {
	old := changelog.PreviousSchema(t)
	removed := additions(changelog.ParseSchema(t, config.Schema()), old, "")
	slices.Sort(removed)
	notes := changelog.Section(t, removedHeading)
	upgradeNotes := changelog.Section(t, "### Upgrading from "+changelog.PreviousVersion)
	for _, setting := range slices.Compact(removed) {
		if !strings.Contains(notes, "`"+setting+"`") {
			t.Errorf("this version lacks %q; list it under %q in CHANGELOG.md", setting, removedHeading)
		}
		if renamed := strings.Contains(upgradeNotes, "| `"+setting+"` | `"); !renamed {
			continue
		}
		path := setting
		if first, _, _ := strings.Cut(setting, "."); old.Properties[first] == nil {
			path = "routes[]." + setting
		}
		_, err := config.Load(config.Sources{Text: documentWith(path)})
		if err == nil || !strings.Contains(err.Error(), setting+": this setting was removed") {
			t.Errorf("add %q to internal/config/renamed.go; got the error: %v", setting, err)
		}
	}
}

// documentWith returns YAML that sets only the setting at path, to an arbitrary value.
func documentWith(path string) string {
	text := "x"
	for _, name := range slices.Backward(strings.Split(path, ".")) {
		name, isList := strings.CutSuffix(name, "[]")
		if isList {
			text = "[" + text + "]"
		}
		text = "{" + name + ": " + text + "}"
	}
	return text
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
