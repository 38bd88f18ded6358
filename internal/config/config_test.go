package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"idemproxy/internal/dedup/policy"
)

// defaultsFixture is the only fixture whose .want file has every setting. The others have only
// the settings that differ from the defaults.
const defaultsFixture = "nothing.good.yaml"

// TestFixtures loads every testdata/*.good.yaml and *.bad.yaml and compares the effective
// configuration, or the errors, with the matching .want file. A line "# env: A=b" in a fixture sets
// an environment variable.
func TestFixtures(t *testing.T) {
	t.Chdir("testdata")
	files, err := filepath.Glob("*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no fixtures: %v", err)
	}
	for _, file := range files {
		t.Run(file, func(t *testing.T) {
			setFixtureEnv(t, file)
			cfg, err := Load(Sources{File: file})
			var got bytes.Buffer
			switch loadErr := (*Error)(nil); {
			case errors.As(err, &loadErr):
				got.WriteString(loadErr.Error() + "\n")
			case err != nil:
				t.Fatal(err)
			default:
				if err := cfg.Print(&got); err != nil {
					t.Fatal(err)
				}
			}
			if isBad := strings.HasSuffix(file, ".bad.yaml"); isBad != (err != nil) {
				t.Errorf("got failure %v, want %v; output:\n%s", err != nil, isBad, got.String())
			}
			if err != nil || file == defaultsFixture {
				golden(t, file+".want", got.Bytes())
			} else {
				golden(t, file+".want", withoutDefaults(t, cfg))
			}
			if strings.Contains(got.String(), "hunter2") || strings.Contains(got.String(), "word@") {
				t.Error("output contains a secret")
			}
		})
	}
}

// withoutDefaults returns the lines of printedSettings that don't have their default value.
func withoutDefaults(t *testing.T, cfg *Config) []byte {
	t.Helper()
	defaults := Default()
	defaults.Routes = slices.Repeat([]policy.Rule{policy.DefaultRule()}, len(cfg.Routes))
	defaultLines := printedSettings(t, &defaults)
	lines := slices.DeleteFunc(printedSettings(t, cfg), func(line string) bool { return slices.Contains(defaultLines, line) })
	return []byte(strings.Join(lines, ""))
}

// printedSettings returns a line such as "routes[0].ttl: 24h" for each setting that cfg.Print
// writes.
func printedSettings(t *testing.T, cfg *Config) []string {
	t.Helper()
	var text bytes.Buffer
	if err := cfg.Print(&text); err != nil {
		t.Fatal(err)
	}
	var document any
	if err := yaml.UnmarshalWithOptions(text.Bytes(), &document, yaml.UseOrderedMap()); err != nil {
		t.Fatal(err)
	}
	return flatten(t, document, "")
}

func flatten(t *testing.T, value any, path string) (lines []string) {
	t.Helper()
	if section, ok := value.(yaml.MapSlice); ok {
		for _, item := range section {
			lines = append(lines, flatten(t, item.Value, join(path, fmt.Sprint(item.Key)))...)
		}
		return lines
	}
	if routes, ok := value.([]any); ok && path == "routes" {
		for i, route := range routes {
			lines = append(lines, flatten(t, route, fmt.Sprintf("routes[%d]", i))...)
		}
		return lines
	}
	text, err := yaml.MarshalWithOptions(value, yaml.Flow(true))
	if err != nil {
		t.Fatal(err)
	}
	return []string{path + ": " + string(text)}
}

func setFixtureEnv(t *testing.T, file string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if assignment, ok := strings.CutPrefix(line, "# env: "); ok {
			name, value, _ := strings.Cut(strings.TrimSuffix(assignment, "\n"), "=")
			t.Setenv(name, strings.ReplaceAll(value, `\n`, "\n"))
		}
	}
}

// golden compares the contents of file with got. `make generate` sets UPDATE_GOLDEN to rewrite the
// file.
func golden(t *testing.T, file string, got []byte) {
	t.Helper()
	if os.Getenv("UPDATE_GOLDEN") != "" {
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%s is out of date; run make generate and review the diff", file)
	}
}
