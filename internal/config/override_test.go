package config

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

// TestEnvironmentMeansTheSameAsTheFile moves each part of many configurations from the file to the
// environment, and checks that the effective configuration and the warnings stay the same.
func TestEnvironmentMeansTheSameAsTheFile(t *testing.T) {
	documents := map[string]string{
		"only route": "routes: [{name: a, path: /a, identity_header: X-User}]",
		"preset":     "routes: [{name: a, path: /a, preset: form, key_from: [{json: /id}]}]",
		"inherited lists": `
defaults: {missing_header: derive, key_from: [{header: X-A}, {json: /b}], identity: {from: [{cookie: a}, {cookie: b}]}}
routes: [{name: a, path: /a, key_from: [{json: /c}], identity: {from: [{header: X-User}]}}, {name: b, path: /b}]`,
		"excluded list": `
defaults: {identity_header: X-User}
routes: [{name: a, path: /a, identity: {from: [{cookie: session}]}}]`,
	}
	for _, file := range append(sampleConfigs(), "testdata/rules.good.yaml") {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		documents[filepath.Base(file)] = string(text)
	}
	for name, text := range documents {
		t.Run(name, func(t *testing.T) {
			var document map[string]any
			if err := yaml.Unmarshal([]byte(text), &document); err != nil {
				t.Fatal(err)
			}
			want, moved := effectOf(t, document), 0
			forEachPart(document, "", func(path string, part any) {
				variables := map[string]string{}
				if !addVariables(part, path, variables) {
					return
				}
				moved++
				t.Run(path, func(t *testing.T) {
					for name, value := range variables {
						t.Setenv(name, value)
					}
					if got := effectOf(t, document); got != want {
						t.Errorf("with %v, got\n%s\nwant\n%s", variables, got, want)
					}
				})
			})
			if moved == 0 {
				t.Error("no setting was moved")
			}
		})
	}
}

// effectOf returns the printed configuration and its warnings, without their positions.
func effectOf(t *testing.T, document map[string]any) string {
	t.Helper()
	text, err := yaml.Marshal(document)
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := Load(Sources{Text: string(text)})
	if err != nil {
		t.Fatal(err)
	}
	var printed strings.Builder
	if err := cfg.Print(&printed); err != nil {
		t.Fatal(err)
	}
	var warnings []string
	for _, w := range cfg.Warnings(nil) {
		warnings = append(warnings, w.Path+": "+w.Message)
	}
	slices.Sort(warnings)
	return printed.String() + strings.Join(warnings, "\n")
}

// forEachPart calls visit for each setting and section under path, and removes it from its parent
// during the call.
func forEachPart(value any, path string, visit func(path string, part any)) {
	switch value := value.(type) {
	case []any:
		for i, item := range value {
			if section, ok := item.(map[string]any); ok && len(section) > 1 { // an empty element would be an error
				forEachPart(section, fmt.Sprintf("%s[%d]", path, i), visit)
			}
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			part := value[name]
			delete(value, name)
			visit(join(path, name), part)
			value[name] = part
			if !mapSetting.MatchString(join(path, name)) {
				forEachPart(part, join(path, name), visit)
			}
		}
	}
}

// mapSetting matches the paths under which the user chooses the keys.
var mapSetting = regexp.MustCompile(`(\]\.query|\]\.headers|\.codes)$`)

// addVariables adds the variables that stand for value. It returns false if the environment has no
// syntax for value.
func addVariables(value any, path string, variables map[string]string) bool {
	var items []string
	switch value := value.(type) {
	case nil:
		return false
	case map[string]any:
		for name, part := range value {
			if mapSetting.MatchString(path) {
				items = append(items, fmt.Sprint(name, "=", part))
			} else if strings.HasPrefix(name, "x-") || !addVariables(part, join(path, name), variables) {
				return false
			}
		}
		if items == nil {
			return true
		}
	case []any:
		for i, item := range value {
			if item == "pass" {
				item = map[string]any{"pass": true}
			}
			if _, isSection := item.(map[string]any); !isSection {
				items = append(items, fmt.Sprint(item))
			} else if !addVariables(item, fmt.Sprintf("%s[%d]", path, i), variables) {
				return false
			}
		}
		if items == nil {
			return len(value) > 0
		}
	default:
		items = []string{fmt.Sprint(value)}
	}
	variables[envName(path)] = strings.Join(items, ",")
	return !strings.Contains(variables[envName(path)], "${")
}
